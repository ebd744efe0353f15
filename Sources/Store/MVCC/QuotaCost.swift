// Estimates how much a request adds to the store, for the backend quota (docs/spec/requests.md#quota). A request that costs nothing
// always passes. Others are refused when the allocated size plus their cost reaches the quota. The cost of a transaction is in its
// `TxnSummary`.

package enum QuotaCost {
    package static let leaseGrant = 64
    package static let defaultQuotaBytes = 2 * 1024 * 1024 * 1024

    private static let revisionOverhead = 256

    package static func put(keyBytes: Int, valueBytes: Int) -> Int { revisionOverhead + keyBytes + valueBytes }

    /// Converts --quota-backend-bytes to a limit: 0 means the default, and a negative value means no limit (nil).
    package static func quota(flag: Int) -> Int? {
        switch flag {
        case 0: defaultQuotaBytes
        case ..<0: nil
        default: flag
        }
    }

    package static func fits(cost: Int, allocatedBytes: Int, quota: Int?) -> Bool {
        guard cost > 0, let quota else { return true }
        return allocatedBytes + cost < quota
    }
}
