// The one rule for timeouts of work that reads or writes a whole store (ADR 42).

package enum StoreTimeout {
    /// A tenth of what a slow disk or a gigabit link achieves, because the work competes with clients and may take several passes.
    private static let bytesPerSecond: Int64 = 8 << 20
    /// Twice the largest quota. Sizes come from other hosts.
    private static let bytesMax: Int64 = 2 << 40

    /// `base` is the timeout for an empty store. Each GiB adds 128 seconds.
    package static func seconds(_ base: Int, storeBytes: some BinaryInteger) -> Int {
        base + Int(min(max(0, Int64(clamping: storeBytes)), bytesMax) / bytesPerSecond)
    }
}
