// Estimates which key prefixes were written most, and which grew fastest, in the last hour. One change per 64 KiB written is sampled and
// stands for all of those bytes, so a change costs only a few additions. A prefix is weighted by its bytes and not by its number of keys,
// so a heavy writer always shows up.
//
//     /registry/pods/default/web   counts in /registry/pods/; keys without a slash count together

import Primitives

package struct PrefixWriteStatistics: Sendable {
    package struct PrefixStatistics: Equatable, Sendable {
        package var prefix: Bytes
        /// The stored size of the keys and values written under the prefix.
        package var written = 0
        /// The change in the stored size of the current versions; negative if they shrank.
        package var growth = 0
    }

    /// The sampling interval in bytes.
    package static let step = 64 << 10
    /// How many five-minute periods are kept: one hour.
    package static let periods = 12
    /// The most prefixes tracked per period. The least active one is evicted for a new one.
    static let prefixesMax = 128
    private static let prefixBytesMax = 128

    private struct PeriodTotals: Sendable {
        var written = 0
        var growth = 0
        var moved = 0
    }

    /// The totals by prefix for each period, oldest first. The last element is the current period.
    private var sums: [[Bytes: PeriodTotals]] = [[:]]
    private var untilWritten = step / 2
    private var untilMoved = step / 2

    package init() {}

    /// Counts one change of `key`. `before` and `after` are the key's stored size before and after the change.
    @inline(__always)
    mutating func recordChange(_ key: RawSpan, before: Int, after: Int) {
        untilWritten -= after
        untilMoved -= abs(after - before)
        if untilWritten <= 0 || untilMoved <= 0 { sample(key, isMore: after > before) }
    }

    private mutating func sample(_ key: RawSpan, isMore: Bool) {
        let prefix = Self.prefix(key)
        var sum = sums[sums.count - 1][prefix] ?? evictIfFull()
        while untilWritten <= 0 {
            untilWritten += Self.step
            sum.written += Self.step
        }
        while untilMoved <= 0 {
            untilMoved += Self.step
            sum.moved += Self.step
            sum.growth += isMore ? Self.step : -Self.step
        }
        sums[sums.count - 1][prefix] = sum
    }

    private mutating func evictIfFull() -> PeriodTotals {
        let last = sums.count - 1
        if sums[last].count >= Self.prefixesMax {
            let least = sums[last].min { ($0.value.written + $0.value.moved, $0.key) < ($1.value.written + $1.value.moved, $1.key) }
            if let least { sums[last][least.key] = nil }
        }
        return PeriodTotals()
    }

    /// Starts a new period. Call this every five minutes.
    package mutating func startPeriod() {
        sums.append([:])
        if sums.count > Self.periods { sums.removeFirst() }
    }

    /// The prefixes with the most bytes written in the last hour, followed by those that grew or shrank most.
    package func busiest(_ count: Int) -> [PrefixStatistics] {
        var all: [Bytes: PeriodTotals] = [:]
        for period in sums {
            for (prefix, sum) in period {
                all[prefix, default: PeriodTotals()].written += sum.written
                all[prefix, default: PeriodTotals()].growth += sum.growth
            }
        }
        let lines = all.map { PrefixStatistics(prefix: $0.key, written: $0.value.written, growth: $0.value.growth) }
        let byWritten = lines.sorted { ($1.written, $0.prefix) < ($0.written, $1.prefix) }.prefix(count)
        let byGrowth = lines.sorted { (abs($1.growth), $0.prefix) < (abs($0.growth), $1.prefix) }.prefix(count).filter { $0.growth != 0 }
        return byWritten + byGrowth.filter { line in !byWritten.contains { $0.prefix == line.prefix } }
    }

    /// The key up to its second slash, not counting a leading one; empty for a key without a slash.
    package static func prefix(_ key: RawSpan) -> Bytes {
        var (end, parts) = (0, 0)
        for place in 1..<max(1, min(key.byteCount, prefixBytesMax)) where key[byte: place] == UInt8(ascii: "/") {
            (end, parts) = (place + 1, parts + 1)
            if parts == 2 { break }
        }
        return Bytes(key.extracting(first: end))
    }
}

private func < (a: (Int, Bytes), b: (Int, Bytes)) -> Bool { a.0 != b.0 ? a.0 < b.0 : a.1.lexicographicallyPrecedes(b.1) }
