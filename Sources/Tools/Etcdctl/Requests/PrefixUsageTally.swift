// Sums keys, bytes, leases and old revisions by prefix. The input must be in key order. Only the prefixes of the current key are open at
// any time, and only the largest finished ones are kept, so memory use does not grow with the number of prefixes.
//
//     /registry/pods/a/1   ->  "" + /registry/ + /registry/pods/        depth 2; /registry/pods/a/ is counted in /registry/pods/

import Primitives
import Protobuf

package struct PrefixUsageTally: Sendable {
    package struct PrefixUsage: Equatable, Sendable {
        package var prefix: Bytes
        package var keys: Int64 = 0
        /// The bytes of keys and their present values.
        package var bytes: Int64 = 0
        /// An upper bound on the number of old revisions.
        package var oldRevisionsMax: Int64 = 0
        package var leases: Int64 = 0
    }

    private struct OpenPrefix: Sendable {
        var line: PrefixUsage
        var leases: Set<Int64> = []
    }

    private let separator: UInt8
    private let depth: Int
    private let compacted: Int64
    private let linesMax: Int
    /// The groups that the current key is in. The first contains all keys.
    private var open: [OpenPrefix]
    private var closed: [PrefixUsage] = []
    /// The number of smaller groups that were dropped.
    package private(set) var leftOut = 0

    /// `compacted`: the store's compaction revision.
    package init(prefix: Bytes, separator: UInt8, depth: Int, compacted: Int64, linesMax: Int) {
        self.separator = separator
        self.depth = depth
        self.compacted = compacted
        self.linesMax = linesMax
        open = [OpenPrefix(line: PrefixUsage(prefix: prefix))]
    }

    package mutating func add(_ pair: KeyValue) {
        while open.count > 1, !pair.key.starts(with: open[open.count - 1].line.prefix) { close() }
        while open.count <= depth, let next = nextPrefix(pair.key) { open.append(OpenPrefix(line: PrefixUsage(prefix: next))) }
        let last = open.count - 1
        open[last].line.keys += 1
        open[last].line.bytes += Int64(pair.key.count + pair.value.count)
        open[last].line.oldRevisionsMax += max(0, min(pair.version - 1, pair.modRevision - compacted))
        if pair.lease != 0 { open[last].leases.insert(pair.lease) }
    }

    /// The key's next longer prefix below the innermost open group. A separator directly after that group's prefix is skipped.
    private func nextPrefix(_ key: Bytes) -> Bytes? {
        let start = open[open.count - 1].line.prefix.count
        guard start < key.count, let end = key[(start + 1)...].firstIndex(of: separator) else { return nil }
        return Array(key[...end])
    }

    private mutating func close() {
        let group = open.removeLast()
        var line = group.line
        line.leases = Int64(group.leases.count)
        closed.append(line)
        let parent = open.count - 1
        open[parent].line.keys += line.keys
        open[parent].line.bytes += line.bytes
        open[parent].line.oldRevisionsMax += line.oldRevisionsMax
        open[parent].leases.formUnion(group.leases)
        if closed.count > 2 * linesMax + 1000 { keepLargest() }
    }

    private mutating func keepLargest() {
        closed.sort { ($1.bytes, $0.prefix.count) < ($0.bytes, $1.prefix.count) }
        guard closed.count > linesMax else { return }
        leftOut += closed.count - linesMax
        closed.removeLast(closed.count - linesMax)
    }

    /// Returns the groups, largest first, with the total at the end.
    package mutating func end() -> [PrefixUsage] {
        while open.count > 1 { close() }
        keepLargest()
        var whole = open[0].line
        whole.leases = Int64(open[0].leases.count)
        return closed + [whole]
    }
}
