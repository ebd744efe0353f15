// The rest of an answer that is too large for one turn: of a range, a deletion, a transaction or a lease. A message begins with its
// length, so the rest is first measured, which needs only the index, and then found and read piece by piece:
//
//     range(weightMax:) -> first pairs | measure ... measure | find, read ... find, read -> pairs, `more`, `count`
//
// No pair of it is kept here, so the answer may be of any size. Later changes are not seen.

import Primitives

package final class AnswerRest {
    private enum Part {
        case text([UInt8])
        /// Pairs as fields with this tag. Without one they are those of a range, followed by its `more` and `count`.
        case range(RangeCursor, tag: UInt8?)
        case keys(ListedKeys)
        /// The messages around what follows, by their tags, up to `end`. Their lengths are not known yet.
        case begin([UInt8])
        case end
    }

    /// How many keys one step of measuring visits, which takes a tenth of a millisecond or two.
    private static let measuredKeys = 4_000

    /// The remaining bytes of the answer. Valid when it has been measured.
    package private(set) var bytesLeft = 0
    private var parts: [Part] = []
    /// The part that is sent next.
    private var next = 0
    /// How many bytes each part takes, as far as that is known.
    private var sizes: [Int] = []
    /// Goes ahead to measure the next range.
    private var ahead: RangeCursor?

    init() {}

    init(pairs cursor: RangeCursor, field tag: UInt8) { parts = [.range(cursor, tag: tag)] }

    package init(_ cursor: RangeCursor) { parts = [.range(cursor, tag: nil)] }

    /// `keys`: in short lists.
    package init(keys: [[[UInt8]]], field tag: UInt8) { parts = [.keys(ListedKeys(keys, field: tag))] }

    /// Whether it must be measured even for somebody who does not need the length of the whole.
    package var hasInnerLengths: Bool { parts.count > 1 }

    /// The lowest revision that compactions must keep for it; nil when it needs none.
    package var revision: Int64? {
        parts.lazy.compactMap { if case .range(let cursor, _) = $0 { cursor.revision } else { nil } }.min()
    }

    package var isFinished: Bool { next == parts.count }

    // MARK: Making

    func add(_ inner: AnswerRest) { parts += inner.parts }

    func add(_ text: [UInt8]) { if !text.isEmpty { parts.append(.text(text)) } }

    func begin(_ tags: [UInt8]) { parts.append(.begin(tags)) }

    func end() { parts.append(.end) }

    // MARK: Measuring

    /// Measures another part. True when the whole answer is measured.
    package func measure(_ store: KeyValueStore) throws(KeyValueError) -> Bool {
        while sizes.count < parts.count {
            if case .keys(let keys) = parts[sizes.count] {
                guard let size = keys.measure(budget: AnswerRest.measuredKeys) else { return false }
                sizes.append(size)
                continue
            }
            guard case .range(var cursor, let tag) = parts[sizes.count] else {
                sizes.append(0)
                continue
            }
            var (ahead, bytes) = (ahead ?? cursor, 0)
            try store.measure(&ahead, budget: AnswerRest.measuredKeys, &bytes)
            bytesLeft += bytes
            self.ahead = ahead
            guard ahead.isFinished else { return false }
            self.ahead = nil
            cursor.learn(from: ahead)
            parts[sizes.count] = .range(cursor, tag: tag)
            sizes.append(bytesLeft + AnswerRest.tail(ahead, tag).count)
            bytesLeft = 0
            // A transaction may have a hundred ranges.
            if sizes.count < parts.count { return false }
        }
        bytesLeft = writeLengths()
        return true
    }

    /// Puts the beginnings of messages in the place of their tags. Returns the size of everything.
    private func writeLengths() -> Int {
        /// Where the messages around a part begin, and the size of what is in them so far.
        var open: [(begin: Int, size: Int)] = [(0, 0)]
        for i in parts.indices {
            switch parts[i] {
            case .text(let text): open[open.count - 1].size += text.count
            case .range, .keys: open[open.count - 1].size += sizes[i]
            case .begin: open.append((i, 0))
            case .end:
                guard let (begin, size) = open.popLast(), case .begin(let tags) = parts[begin] else { unreachable("messages are nested") }
                var head: [UInt8] = []
                // From the innermost to the outermost, whose length includes the heads of the others.
                for tag in tags.reversed() {
                    var outer = [tag]
                    FieldWriter.varint(UInt64(size + head.count), &outer)
                    head = outer + head
                }
                parts[begin] = .text(head)
                parts[i] = .text([])
                open[open.count - 1].size += size + head.count
            }
        }
        invariant(open.count == 1, "messages are nested")
        return open[0].size
    }

    private static func tail(_ cursor: RangeCursor, _ tag: UInt8?) -> [UInt8] {
        guard tag == nil else { return [] }
        var tail: [UInt8] = []
        FieldWriter.number(0x18, cursor.more ? 1 : 0, &tail)
        FieldWriter.number(0x20, cursor.count, &tail)
        return tail
    }

    // MARK: Reading

    /// Finds the next piece. This object must live until it is read.
    package func find(_ store: KeyValueStore, weightMax: Int, keysMax: Int = .max) throws(KeyValueError) -> FoundPairs {
        let before = texts()
        guard next < parts.count, case .range(var cursor, let tag) = parts[next] else {
            var pairs = FoundPairs()
            pairs.addReady(before)
            if next < parts.count, case .keys(let keys) = parts[next] {
                pairs.addReady { keys.append(weightMax: weightMax, to: &$0) }
                if keys.isFinished { next += 1 }
            }
            return pairs
        }
        var pairs = try store.find(&cursor, field: tag ?? FoundPairs.rangeTag, after: before, weightMax: weightMax, keysMax: keysMax)
        parts[next] = .range(cursor, tag: tag)
        if cursor.isFinished {
            next += 1
            pairs.addReady(AnswerRest.tail(cursor, tag) + texts())
        }
        return pairs
    }

    private func texts() -> [UInt8] {
        var texts: [UInt8] = []
        while next < parts.count, case .text(let text) = parts[next] {
            texts += text
            next += 1
        }
        return texts
    }

    /// So many bytes of it were sent.
    package func sent(_ bytes: Int) { bytesLeft -= bytes }
}
