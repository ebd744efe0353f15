// What can be wrong with a log or snapshot file. Damage is never repaired by guessing. Only a tail that a crash left half-written
// is cut off; anything else is reported, and the member refuses to start.

import Primitives

package struct LogDamage: Error, Equatable, CustomStringConvertible {
    package enum Kind: Equatable, Sendable {
        case truncated(needed: Int, have: Int)
        case checksum(expected: UInt32, found: UInt32)
        /// The checksum record at the start of a segment differs from the previous segment's final checksum.
        case chain(expected: UInt32, found: UInt32)
        case malformed(String)
        /// A record looks like a torn write, but data that was synced later follows it, so it must be corruption.
        case syncedDataAfter(offset: Int)
        case identity(expected: WALMemberIdentity, found: WALMemberIdentity)
        case noIdentity
        case gap(after: LogIndex, found: LogIndex)
        /// The log overwrites a committed entry, or has two different entries with the same index and term.
        case rewritten(index: LogIndex)
        case missingSegment(sequence: UInt64)
        case noSegments
        case snapshotNotFound(index: LogIndex, term: Term)
        case commitBeyondEnd(commit: LogIndex, last: LogIndex)
    }

    package var kind: Kind
    package var file: String
    package var offset: Int

    package init(_ kind: Kind, file: String, offset: Int) {
        self.kind = kind
        self.file = file
        self.offset = offset
    }

    package var description: String {
        "\(file) at byte \(offset): \(what). "
            + "The member refuses to start; replace it from a healthy one, or restore a backup."
    }

    private var what: String {
        switch kind {
        case .truncated(let needed, let have): "a record is truncated: it needs \(needed) bytes, but only \(have) remain"
        case .checksum(let expected, let found): "record checksum is \(found), expected \(expected)"
        case .chain(let expected, let found):
            "the segment starts with checksum \(found), but the previous segment ends with \(expected)"
        case .malformed(let text): text
        case .syncedDataAfter(let offset): "a damaged record is followed by synced data at byte \(offset)"
        case .identity(let expected, let found): "the log belongs to \(found), but \(expected) was expected"
        case .noIdentity: "the log has no metadata record with its member and cluster IDs"
        case .gap(let after, let found): "entries are missing: entry \(found) follows entry \(after)"
        case .rewritten(let index): "entry \(index) appears again with different content"
        case .missingSegment(let sequence): "segment \(hex16(sequence)) is missing"
        case .noSegments: "there is no log segment"
        case .snapshotNotFound(let index, let term):
            "the log has no record of the snapshot at index \(index), term \(term)"
        case .commitBeyondEnd(let commit, let last): "entries up to \(commit) were committed, but the log ends at \(last)"
        }
    }
}
