// Limits the share of the access log that rejected calls may take. Without a limit, an unauthenticated client could flood the log until all
// other records are rotated out. The budget is refilled by other records and not by time, because any fixed rate fills the log eventually.

struct RejectedCallLogBudget {
    /// Refusals may use 1/`share` of the log: initially of one file's size, and then of the bytes that other records use.
    private static let share = 10

    private let capacity: Int
    private var available: Int

    init(fileMegabytes: Int) {
        capacity = min(fileMegabytes, 1 << 20) * (1 << 20) / Self.share
        available = capacity
    }

    /// Charges the budget for logging a rejected call; false if it is exhausted. The charge is the longest line that `textBytes` bytes of
    /// keys, user name and error can produce after escaping.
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
