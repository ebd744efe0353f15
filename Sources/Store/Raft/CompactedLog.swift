// The terms of the entries that have left memory, but that the driver can still read from its disk. An index and a term identify an entry
// (Raft paper, section 5.3), so the terms also tell these entries from overwritten ones in the same files.

import Primitives

package struct CompactedLog: Sendable {
    /// The entries after this index are available. It may be beyond `lastIndex`.
    private(set) var start: LogIndex
    package private(set) var lastIndex: LogIndex
    /// The first known index of each term, ascending. Never empty.
    private var terms: [(first: LogIndex, term: Term)]

    init(after index: LogIndex, term: Term) { (start, lastIndex, terms) = (index, index, [(index, term)]) }

    /// The term of an available entry, or of the one at `start`.
    package func term(at index: LogIndex) -> Term? {
        index >= start && index <= lastIndex ? terms.last { $0.first <= index }?.term : nil
    }

    /// The largest index up to `index` that is not known to have a term above `term`.
    func lastIndex(notAfter index: LogIndex, termAtMost term: Term) -> LogIndex {
        guard let later = terms.first(where: { $0.term > term }), later.first > 0 else { return index }
        return min(index, later.first - 1)
    }

    mutating func append(term: Term) {
        lastIndex += 1
        if term != terms[terms.count - 1].term { terms.append((lastIndex, term)) }
    }

    mutating func forget(through index: LogIndex) {
        start = max(start, index)
        while terms.count > 1, terms[1].first <= start { terms.removeFirst() }
    }
}

/// Asks the driver for compacted entries that a follower needs. The driver must respond with `RaftNode.completeRead`.
package struct CompactedRead: Sendable {
    package let follower: MemberID
    /// The index before the first wanted entry.
    package let after: LogIndex
    /// The read ends with the entry that reaches this size, or with the last one of `log`.
    package let bytesMax: Int
    package let log: CompactedLog
}
