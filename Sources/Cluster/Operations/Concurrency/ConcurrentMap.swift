// Asks hosts in parallel, so that five silent hosts cost one timeout and not five.

extension Sequence where Element: Sendable {
    /// Returns the answers in the order of the questions.
    package func sideBySide<Answer: Sendable>(_ ask: @escaping @Sendable (Element) async -> Answer) async -> [Answer] {
        await withTaskGroup(of: (Int, Answer).self) { group in
            for (number, one) in enumerated() { group.addTask { (number, await ask(one)) } }
            var answers: [(Int, Answer)] = []
            for await answer in group { answers.append(answer) }
            return answers.sorted { $0.0 < $1.0 }.map(\.1)
        }
    }
}
