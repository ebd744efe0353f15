// Validates records that come from outside: a snapshot, an imported database, or the disk. Restore, import and the snapshot receiver
// refuse what fails here, and a member starts on any set of records that passes.

import MVCC
import Primitives
import Protobuf

package struct StoreRecordValidator {
    private var revisions = RevisionRecordValidator()

    package init() {}

    /// What is wrong with a record; nil when it is fine. The records of a table must be given in order.
    package mutating func problem(_ table: StoreTable, _ key: RawSpan, _ value: RawSpan) -> String? {
        if table == .key {
            do throws(StoreLoadError) { _ = try revisions.decode(key, value) } catch { return error.cause }
            return nil
        }
        return StoreRecordValidator.failure(table, key, value)?.cause
    }

    /// Validates every table except the key table, which `KeyValueStore` validates while it builds its index.
    static func checkAllButRevisions(_ view: any StoreView) throws(StoreLoadError) {
        for table in StoreTable.allCases where table != .key {
            var found: StoreLoadError?
            view.scan(table, from: [], to: nil) { key, value in
                found = failure(table, key, value)
                return found == nil
            }
            if let found { throw found }
        }
    }

    /// The error for an invalid record; nil if it is valid. The error quotes only the key, because a value may contain a password hash.
    private static func failure(_ table: StoreTable, _ key: RawSpan, _ value: RawSpan) -> StoreLoadError? {
        let key = Bytes(key)
        return !key.isEmpty && isValid(table, key, value) ? nil : .badRecord(table, key)
    }

    private static func isValid(_ table: StoreTable, _ key: Bytes, _ value: RawSpan) -> Bool {
        switch table {
        case .alarm: return (try? AlarmMember(decoding: key)) != nil
        case .authUsers: return User(stored: value)?.name == key
        case .authRoles: return (try? Role(decoding: value))?.name == key
        case .members: return MemberRecord(json: Bytes(value)) != nil
        case .membersRemoved: return MemberID(hexadecimal: String(decoding: key, as: UTF8.self)) != nil
        case .lease:
            guard let lease = try? LeasePB.Lease(decoding: value) else { return false }
            return key == Lessor.storeKey(LeaseID(lease.id)) && max(lease.ttl, lease.remainingTTL) <= Lessor.ttlMax
        case .auth, .meta:
            switch String(decoding: key, as: UTF8.self) {
            // These counters must fit in an Int64, so that incrementing them cannot overflow.
            case "authRevision", "consistent_index", "term": return bigEndianNumber(value).map { $0 <= UInt64(Int64.max) } ?? false
            case "scheduledCompactRev", "finishedCompactRev": return RevisionKey.decode(value) != nil
            default: return true
            }
        case .cluster, .key: return true
        }
    }
}
