// Entries and records in which etcd has kept bytes of a client's request that it did not understand.

import MVCC
import Primitives
import Protobuf
import Testing

@testable import StateMachine

@Suite struct UnknownFieldTests {
    /// Each is accepted by the decoder of etcd 3.5 or by that of 3.7.
    static let tails: [Bytes] = [
        [0x0d, 1, 2, 3, 4],  // field 1 with another wire type
        [0x7b, 0x74],  // a group that ends with another number
        [0x7b, 0x00, 0x00, 0x7c],  // field 0 in a group
        [0x78] + Bytes(repeating: 0x80, count: 9) + [0x02],  // a number of 65 bits
        [0xf8, 0xff, 0xff, 0xff, 0x3f, 0x00],  // a field number above the maximum
        Bytes(repeating: 0x7b, count: 2_000) + Bytes(repeating: 0x7c, count: 2_000),
    ]

    private func field(_ number: UInt32, _ payload: Bytes) -> Bytes {
        var encoded: Bytes = []
        encoded.appendWire(number, message: payload.rawSpan)
        return encoded
    }

    /// Entries in which every message that comes from a client ends in `tail`.
    private func entries(endingIn tail: Bytes) -> [Bytes] {
        let put = { (key: String) in PutRequest(key: bytes(key), value: bytes("v"), lease: 1).encoded() + tail }
        let delete = DeleteRangeRequest(key: bytes("a"), rangeEnd: bytes("d")).encoded() + tail
        let nested = field(2, field(3, delete) + tail) + tail
        let options = UserAddOptions(noPassword: true).encoded() + tail
        let requests: [(UInt32, Bytes)] = [
            (RequestKind.leaseGrant, LeaseGrantRequest(ttl: 10, id: 1).encoded() + tail),
            (RequestKind.put, put("a")), (RequestKind.put, put("b")), (RequestKind.put, put("c")),
            (RequestKind.txn, field(2, field(2, put("x")) + tail) + field(2, field(4, nested) + tail) + tail),
            (RequestKind.userAdd, field(1, bytes("ann")) + field(3, options) + tail),
        ]
        return requests.map { field($0, $1) + field(100, RequestHeader(id: 1).encoded()) }
    }

    @Test(arguments: tails) func `an entry is applied as if it had no unknown fields`(tail: Bytes) throws {
        let (plain, atomic, stepped) = (try StateMachineFixture(), try StateMachineFixture(), try StateMachineFixture())
        for (expected, data) in zip(entries(endingIn: []), entries(endingIn: tail)) {
            let result = plain.apply(data: expected, awaited: false).0
            #expect(atomic.apply(data: data, awaited: false).0 == result)
            let apply = stepped.state.beginApply(index: plain.index, term: 2, data: data, isAwaited: false) { _ in true }
            while !apply.step(budget: 1) {}
            #expect(apply.result == result)
        }
        #expect(plain.state.kv.currentRevision == 5 && plain.state.auth.userList().count == 1)
        for fixture in [plain, atomic, stepped] { fixture.submit() }
        for fixture in [atomic, stepped] {
            #expect(StateMachineFixture.dump(fixture.store.view()) == StateMachineFixture.dump(plain.store.view()))
        }
    }

    @Test(arguments: tails) func `a stored user may have them in its options, but nowhere else`(tail: Bytes) {
        let name = field(1, bytes("ann"))
        let user = User(stored: (name + field(4, UserAddOptions(noPassword: true).encoded() + tail)).rawSpan)
        #expect(user?.name == bytes("ann") && user?.options?.noPassword == true)
        #expect(User(stored: (name + tail).rawSpan) == nil)
    }
}
