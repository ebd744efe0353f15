// Limits how much of the access log refused calls may take. Anybody can cause refusals, so without a limit an unauthenticated client
// could rotate all other records away. Only other records refill the budget. Time does not, because any rate fills the log eventually.

struct RefusalBudget {
    /// Refusals may take one part in this many: of one file at first, and then of what other records take.
    private static let share = 10

    private let capacity: Int
    private var available: Int

    init(fileMegabytes: Int) {
        capacity = min(fileMegabytes, 1 << 20) * (1 << 20) / Self.share
        available = capacity
    }

    /// Whether a refusal may be recorded. `textBytes`: its keys, user and error. It is charged for the longest line these can make.
    mutating func admitRefusal(textBytes: Int) -> Bool {
        let cost = 5 * textBytes + 512
        guard cost <= available else { return false }
        available -= cost
        return true
    }

    /// Credits a record that is not a refusal, by the shortest line it can make. Long lists of keys are cut off in a line.
    mutating func noteRecord(keyBytes: Int) {
        available = min(capacity, available + (min(keyBytes, 4_096) + 100) / Self.share)
    }
}
