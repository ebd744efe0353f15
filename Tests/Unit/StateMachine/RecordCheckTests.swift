// A store whose records pass `StoreRecordValidator` starts and works, and any other is refused with an error. Nothing traps.

import MVCC
import Primitives
import Protobuf
import Testing

@testable import StateMachine

@Suite struct RecordCheckTests {
    private struct Record {
        var table: StoreTable
        var key: Bytes
        var value: Bytes
    }

    private static func revision(_ main: Int64, _ sub: Int64 = 0, _ key: String, version: Int64 = 1, lease: Int64 = 0) -> Record {
        var value: Bytes = []
        StoredKeyValue.append(
            key: bytes(key).rawSpan, value: bytes("v").rawSpan, create: 2, mod: main, version: version, lease: lease, to: &value)
        return Record(table: .key, key: RevisionKey.encode(Revision(main: main, sub: sub)), value: value)
    }

    private static func tombstone(_ main: Int64, _ key: String) -> Record {
        Record(table: .key, key: RevisionKey.encode(Revision(main: main), isTombstone: true), value: [0x0a, 1] + bytes(key))
    }

    private static func lease(_ id: Int64, ttl: Int64) -> Record {
        var lease = LeasePB.Lease()
        (lease.id, lease.ttl) = (id, ttl)
        return Record(table: .lease, key: bigEndian(UInt64(id)), value: lease.encoded())
    }

    private static func user(_ name: String, under key: String) -> Record {
        var user = User()
        user.name = bytes(name)
        return Record(table: .authUsers, key: bytes(key), value: user.encoded())
    }

    private static let good = [
        revision(2, 0, "a"), revision(2, 1, "b", lease: 7), revision(3, 0, "a", version: 2), tombstone(4, "a"), revision(5, 0, "c"),
        lease(7, ttl: 60), user("ann", under: "ann"),
        Record(table: .auth, key: bytes("authRevision"), value: bigEndian(3)),
        Record(table: .meta, key: bytes("consistent_index"), value: bigEndian(9)),
        Record(table: .meta, key: bytes("term"), value: bigEndian(2)),
        Record(table: .meta, key: bytes("scheduledCompactRev"), value: RevisionKey.encode(Revision(main: 3))),
        Record(table: .members, key: bytes("1"), value: MemberRecord(id: MemberID(1), peerURLs: ["http://a:1"], name: "a").json),
        Record(table: .membersRemoved, key: bytes("2"), value: bytes("removed")),
    ]

    /// Returns whether the records were accepted, after checking that the check and a start agree.
    private func isAccepted(_ records: [Record], _ what: String) -> Bool {
        let store = InMemoryStore()
        var batch = StoreBatch(number: 1)
        for record in records { batch.put(record.table, record.key, record.value) }
        store.submit(batch)
        var check = StoreRecordValidator()
        var passes = true
        for table in StoreTable.allCases {
            store.view().scan(table, from: [], to: nil) { key, value in
                if check.problem(table, key, value) != nil { passes = false }
                return passes
            }
        }
        let world = try? StateMachineFixture(store)
        #expect(passes == (world != nil), "\(what)")
        guard let world else { return false }
        for key in ["a", "b", "c"] {
            var put = PutRequest()
            put.key = bytes(key)
            world.apply(.put(put))
        }
        #expect(throws: Never.self, "\(what)") {
            if world.state.kv.currentRevision > world.state.kv.compactedRevision {
                try world.state.kv.compact(world.state.kv.currentRevision)
            }
        }
        while !world.state.kv.compactionStep(budget: 100) {}
        return true
    }

    @Test func `records that the member cannot hold are refused`() {
        #expect(isAccepted(Self.good, "unchanged"))
        let bad: [(String, Record)] = [
            ("sub revision beyond 32 bits", Self.revision(6, 1 << 32, "d")),
            ("main revision beyond 62 bits", Self.revision(1 << 62, 0, "d")),
            ("version that cannot be incremented", Self.revision(6, 0, "c", version: .max)),
            ("put and tombstone of one revision", Self.tombstone(5, "c")),
            ("lease without an end", Self.lease(8, ttl: .max)),
            ("user without a name", Self.user("", under: "bob")),
            ("member that is not JSON", Record(table: .members, key: bytes("3"), value: bytes("{"))),
            ("removed member without an ID", Record(table: .membersRemoved, key: bytes("x"), value: [])),
            ("greatest auth revision", Record(table: .auth, key: bytes("authRevision"), value: bigEndian(.max))),
            ("short index", Record(table: .meta, key: bytes("consistent_index"), value: [1])),
        ]
        for (what, record) in bad { #expect(!isAccepted(Self.good + [record], what), "\(what)") }
    }

    @Test func `no flipped bit in any record traps`() {
        var refused = 0
        for (i, record) in Self.good.enumerated() {
            for bit in 0..<8 * (record.key.count + record.value.count) {
                var records = Self.good
                let (byte, mask) = (bit / 8, UInt8(1) << UInt8(bit % 8))
                if byte < record.key.count { records[i].key[byte] ^= mask } else { records[i].value[byte - record.key.count] ^= mask }
                if !isAccepted(records, "record \(i), bit \(bit)") { refused += 1 }
            }
        }
        #expect(refused > 0)
    }

    @Test func `an entry with a term below that of the store halts the member`() throws {
        let store = InMemoryStore()
        var batch = StoreBatch(number: 1)
        batch.put(.meta, bytes("term"), bigEndian(99))
        store.submit(batch)
        let world = try StateMachineFixture(store)
        guard case .halt(let reason) = world.apply(data: []).0.effect else {
            Issue.record("the entry was applied")
            return
        }
        #expect(reason == .termBehindStore(index: 1, term: 2, storeTerm: 99))
        #expect(world.state.applyMembershipChange(index: 1, term: 2, data: RawSpan()).halt == reason)
    }
}
