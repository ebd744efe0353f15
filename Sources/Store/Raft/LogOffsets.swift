// The approximate size of any part of the log, whether it is in memory or on disk. One mark is kept per `step` bytes.

import Primitives

struct LogOffsets {
    private let step: Int
    /// The size of all entries that were ever added, up to and including the one at `index`. Ascending, and never empty.
    private var marks: [(index: LogIndex, offset: Int)]
    private var total = 0

    init(after index: LogIndex, step: Int) {
        self.step = step
        marks = [(index, 0)]
    }

    /// Differs from the true size by about one step and one entry.
    func bytes(after first: LogIndex, through last: LogIndex) -> Int {
        first < last ? marks[position(of: last)].offset - marks[position(of: first)].offset : 0
    }

    mutating func append(_ entry: Entry) {
        total += entry.weight
        if total - marks[marks.count - 1].offset >= step { marks.append((entry.index, total)) }
    }

    /// Removes the entries from `index` on, which have a size of `bytes`.
    mutating func truncate(from index: LogIndex, bytes: Int) {
        total -= bytes
        marks.removeSubrange((position(of: index - 1) + 1)...)
    }

    mutating func forget(through index: LogIndex) { marks.removeFirst(position(of: index)) }

    mutating func restart(after index: LogIndex) { self = LogOffsets(after: index, step: step) }

    private func position(of index: LogIndex) -> Int { max(0, marks.prefixCount { $0.index <= index } - 1) }
}
