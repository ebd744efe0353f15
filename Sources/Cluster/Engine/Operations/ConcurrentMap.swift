// Calls hosts in parallel, so that five unreachable hosts cost one timeout and not five.

extension Sequence where Element: Sendable {
    /// Returns the results in the order of the elements.
    package func concurrentMap<Value: Sendable>(_ body: @escaping @Sendable (Element) async -> Value) async -> [Value] {
        let all = Array(self)
        if all.count == 1 { return [await body(all[0])] }
        return await withTaskGroup(of: (Int, Value).self) { group in
            for (index, element) in all.enumerated() { group.addTask { (index, await body(element)) } }
            var results: [(Int, Value)] = []
            for await result in group { results.append(result) }
            return results.sorted { $0.0 < $1.0 }.map(\.1)
        }
    }

    package func concurrentResults<Value: Sendable>(
        _ body: @escaping @Sendable (Element) async throws -> Value
    ) async -> [Result<Value, OperationError>] {
        await concurrentMap { element in
            do { return .success(try await body(element)) } catch { return .failure(OperationError(error)) }
        }
    }

    /// Waits for all elements, and then throws the first failure.
    @discardableResult
    package func concurrently<Value: Sendable>(_ body: @escaping @Sendable (Element) async throws -> Value) async throws(OperationError)
        -> [Value]
    {
        try await concurrentResults(body).map { result throws(OperationError) in try result.get() }
    }
}
