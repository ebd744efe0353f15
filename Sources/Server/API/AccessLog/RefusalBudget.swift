// Limits how much of the access log refused calls may take. Anybody can cause refusals, so without a limit an unauthenticated client
// could rotate all other records away. Only other records refill the budget. Time does not, because any rate fills the log eventually.

struct RefusalBudget {
    /// Refusals may use 1/`share` of the log: initially of one file's size, and then of the bytes that other records use.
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

    /// Refills the budget for a record that is not a refusal, assuming its shortest possible line. Long key lists are truncated in the log.
    mutating func noteRecord(keyBytes: Int) {
        available = min(capacity, available + (min(keyBytes, 4_096) + 100) / Self.share)
    }
}
