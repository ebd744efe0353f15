// The part of a large response that lists keys already in memory, such as those of a lease. The keys are shared with their owner, not
// copied.

import Primitives

final class KeyListCursor {
    private let tag: UInt8
    /// The keys, split into short lists. Each list is released once it has been sent, to free memory early.
    private var lists: [[[UInt8]]]
    private var measured = (lists: 0, bytes: 0)
    private var (list, slot) = (0, 0)

    init(_ lists: [[[UInt8]]], field tag: UInt8) { (self.lists, self.tag) = (lists, tag) }

    var isFinished: Bool { list == lists.count }

    /// Adds up the encoded size of about `budget` more keys. Returns the total once all keys are measured; nil until then.
    func measure(budget: Int) -> Int? {
        var budget = budget
        while measured.lists < lists.count {
            if budget <= 0 { return nil }
            for key in lists[measured.lists] { measured.bytes += ProtobufFieldWriter.bytesCount(key.count) }
            budget -= lists[measured.lists].count
            measured.lists += 1
        }
        return measured.bytes
    }

    /// Appends the next keys as protobuf fields, until their estimated cost in bytes reaches `weightMax`.
    func append(weightMax: Int, to bytes: inout [UInt8]) {
        var weightLeft = weightMax
        while weightLeft > 0, !isFinished {
            let key = lists[list][slot]
            ProtobufFieldWriter.bytes(tag, key.rawSpan, &bytes)
            weightLeft -= 64 + key.count
            slot += 1
            guard slot == lists[list].count else { continue }
            lists[list] = []
            (list, slot) = (list + 1, 0)
        }
    }
}
