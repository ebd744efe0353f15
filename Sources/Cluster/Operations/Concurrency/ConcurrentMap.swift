// Asks hosts in parallel, so that five silent hosts cost one timeout and not five.

extension Sequence where Element: Sendable {
    /// Returns the answers in the order of the questions.
    package func concurrentMap<Response: Sendable>(_ ask: @escaping @Sendable (Element) async -> Response) async -> [Response] {
        await withTaskGroup(of: (Int, Response).self) { group in
            for (number, one) in enumerated() { group.addTask { (number, await ask(one)) } }
            var responses: [(Int, Response)] = []
            for await response in group { responses.append(response) }
            return responses.sorted { $0.0 < $1.0 }.map(\.1)
        }
    }
}
