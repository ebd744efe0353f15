// Decodes the records of the key table, in order, and refuses those that the index cannot hold.

import Primitives

package struct RevisionRecordValidator: Sendable {
    private var previous = Revision(main: -1)

    package init() {}

    package mutating func decode(
        _ key: RawSpan, _ value: RawSpan
    ) throws(StoreLoadError) -> (revision: Revision, isTombstone: Bool, pair: StoredKeyValue) {
        guard let (revision, isTombstone) = RevisionKey.decode(key) else { throw .badRevisionKey([UInt8](key)) }
        // The table's key order does not guarantee this: a put and a tombstone with the same revision would have different keys.
        guard previous < revision else { throw .outOfOrder(revision) }
        previous = revision
        guard let pair = StoredKeyValue(value), pair.key.count <= KeyEntryAccessor.keyBytesMax else { throw .badKeyValue(revision) }
        // Only puts have these fields. A record without a key is written by a restore with --bump-revision.
        if isTombstone || pair.key.isEmpty { return (revision, isTombstone, pair) }
        guard pair.modRevision == revision.main, pair.createRevision > 0, pair.version > 0, pair.version <= RevisionKey.mainMax else {
            throw .badKeyValue(revision)
        }
        return (revision, isTombstone, pair)
    }
}
