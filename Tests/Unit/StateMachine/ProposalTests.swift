// Everything that a member may propose can be applied, also when another member has not checked it. An entry that cannot be applied
// stops the member without changing its state, so that the member meets it again after a restart.

import GRPC
import MVCC
import Primitives
import Protobuf
import TestSupport
import Testing

@testable import StateMachine

@Suite struct ProposalTests {
    /// Builds an entry as the server does for a proposal.
    private func entry(_ kind: UInt32, _ body: RawSpan, id: UInt64) -> Bytes {
        var data: Bytes = []
        InternalRaftRequest.append(to: &data, header: RequestHeader(id: id), kindField: kind, body: body)
        return data
    }

    private func decoded<M: ProposableRequest>(_ type: M.Type, _ message: Bytes) -> (UInt32, Bytes)? {
        (try? M(decoding: message)).map { (M.requestKind, $0.encoded()) }
    }

    /// The bytes that the API would propose for a client's message; nil if it refuses the message.
    private func accepted(_ kind: UInt32, _ message: Bytes) throws -> Bytes? {
        switch kind {
        case RequestKind.put:
            guard let put = try? CheckedPut(message.rawSpan) else { return nil }
            return put.checked.withBody { Bytes($0) }
        case RequestKind.deleteRange:
            guard let delete = try? CheckedDelete(message.rawSpan) else { return nil }
            return delete.checked.withBody { Bytes($0) }
        case RequestKind.txn:
            do throws(GRPCStatus) {
                if let txn = try CheckedTxn(message.rawSpan, operationsMax: 128) { return txn.checked.withBody { Bytes($0) } }
            } catch { return nil }
            // Retry without unknown fields: now the request must be accepted or refused, and not need re-encoding again.
            let plain = try TxnRequest(decoding: message).encoded()
            do throws(GRPCStatus) {
                guard let txn = try CheckedTxn(plain.rawSpan, operationsMax: 128) else {
                    Issue.record("encoded anew it holds more than its fields: \(Hexadecimal.encode(plain))")
                    return nil
                }
                return txn.checked.withBody { Bytes($0) }
            } catch { return nil }
        case RequestKind.alarm:
            guard let alarm = try? AlarmRequest(decoding: message), alarm.isValidOperation else { return nil }
            return alarm.encoded()
        default:
            let type = try #require(StateMachine.loggedMessages[kind])
            return decoded(type, message)?.1
        }
    }

    @Test(arguments: [UInt64.random(in: 0...UInt64.max), 1, 2])
    func `every request that the API accepts can be applied by every member`(seed: UInt64) throws {
        var maker = RandomMessageGenerator(seed: seed)
        let (proposer, other) = (try StateMachineFixture(), try StateMachineFixture(settings: StateMachineFixture.settings(member: 9)))
        let kinds: [(UInt32, MessageDescriptor)] =
            [
                (RequestKind.put, PutRequest.descriptor), (RequestKind.deleteRange, DeleteRangeRequest.descriptor),
                (RequestKind.txn, TxnRequest.descriptor),
            ] + StateMachine.loggedMessages.sorted { $0.key < $1.key }.map { ($0.key, $0.value.descriptor) }
        var count = 0
        for number in 0..<3_000 {
            let (kind, descriptor) = kinds[Int.random(in: 0..<kinds.count, using: &maker.random)]
            let message = maker.any(descriptor)
            guard let body = try accepted(kind, message) else { continue }
            count += 1
            let data = entry(kind, body.rawSpan, id: UInt64(number + 1))
            // Clients cannot propose member attributes or the cluster version.
            if kind == RequestKind.memberAttributesSet || kind == RequestKind.clusterVersionSet { continue }
            let context = "seed \(seed), message \(number), kind \(kind): \(Hexadecimal.encode(message))"
            let canApply = proposer.state.canApply(data.rawSpan)
            #expect(canApply, "\(context)")
            for applied in [proposer.apply(data: data, awaited: true).0, other.apply(data: data, awaited: false).0] {
                if case .halt(let reason) = applied.effect { Issue.record("\(reason) \(context)") }
            }
        }
        #expect(count > 1_000)
        proposer.submit()
        other.submit()
        let (ours, theirs) = (StateMachineFixture.dump(proposer.store.view()), StateMachineFixture.dump(other.store.view()))
        #expect(ours == theirs, "seed \(seed)")
        _ = try proposer.restarted()
    }

    @Test(arguments: [UInt64.random(in: 0...UInt64.max), 1])
    func `an entry that halts a member changes nothing, and the leader would have refused it`(seed: UInt64) throws {
        var maker = RandomMessageGenerator(seed: seed)
        var (halts, refusals) = (0, 0)
        let world = try StateMachineFixture()
        world.expectSuccess(.put(PutRequest(key: [1])))
        for number in 0..<TestScale.count(5_000, quickly: 1_000) {
            var data = maker.validMessage(InternalRaftRequest.descriptor)
            if maker.random.chance(1, in: 2) { data = maker.corrupted(data) }
            let canApply = world.state.canApply(data.rawSpan)
            world.submit()
            let (index, before) = (world.state.appliedIndex, StateMachineFixture.dump(world.store.view()).count)
            let (applied, _) = world.apply(data: data, awaited: false)
            let context = "seed \(seed), entry \(number): \(Hexadecimal.encode(data))"
            guard case .halt = applied.effect else {
                if !canApply { refusals += 1 }
                continue
            }
            halts += 1
            #expect(!canApply, "\(context)")
            #expect(world.state.appliedIndex == index && !world.state.hasBatch, "\(context)")
            #expect(StateMachineFixture.dump(world.store.view()).count == before)
        }
        // Both outcomes occur. An entry without an id is refused only because other implementations crash on it.
        #expect(halts > TestScale.count(100, quickly: 20) && refusals > 0, "\(halts) \(refusals)")
    }

    @Test func `the nesting depth of transactions has its own limit`() throws {
        func nested(_ depth: Int) -> Bytes {
            var txn = TxnRequest(success: [RequestOp(request: .requestPut(PutRequest(key: [1])))])
            for _ in 1..<depth { txn = TxnRequest(success: [RequestOp(request: .requestTxn(txn))]) }
            return txn.encoded()
        }
        let deepest = nested(WireReader.nestedTxnMax)
        let facts = try RequestChecks.txn(deepest.rawSpan, operationsMax: .max)
        #expect(facts.isExact)
        #expect(throws: EtcdError.tooManyOps) {
            try RequestChecks.txn(nested(WireReader.nestedTxnMax + 1).rawSpan, operationsMax: .max)
        }
        // A few bytes a level are enough for a message of some kilobytes.
        var deep: Bytes = []
        while deep.count < 30_000 {
            var operation: Bytes = []
            operation.appendWire(4, message: deep.rawSpan)
            deep = []
            deep.appendWire(2, message: operation.rawSpan)
        }
        #expect(throws: EtcdError.tooManyOps) { try RequestChecks.txn(deep.rawSpan, operationsMax: .max) }
        // Other implementations may accept deeper nesting from their clients.
        let world = try StateMachineFixture()
        let log = entry(RequestKind.txn, deep.rawSpan, id: 1)
        let canApply = world.state.canApply(log.rawSpan)
        #expect(!canApply)
        #expect(world.apply(data: log, awaited: false).0.effect == .halt(.undecodableEntry(index: world.index)))
    }

    @Test func `a view's encoded size equals that of its message`() throws {
        var maker = RandomMessageGenerator(seed: 5)
        for _ in 0..<500 {
            let put = try PutRequest(decoding: maker.validMessage(PutRequest.descriptor)).encoded()
            let putSize = try PutRequestView(decoding: put.rawSpan).encodedSize
            let compare = try Compare(decoding: maker.validMessage(Compare.descriptor)).encoded()
            let compareSize = try CompareView(decoding: compare.rawSpan).encodedSize
            let txn = try TxnRequest(decoding: maker.validMessage(TxnRequest.descriptor)).encoded()
            let txnSize = try TxnRequestView(decoding: txn.rawSpan).encodedSize
            #expect([putSize, compareSize, txnSize] == [put.count, compare.count, txn.count])
        }
    }

    @Test func `user and role names that are not UTF-8 survive a restart`() throws {
        let (latin, broken) = (ByteString([0x63, 0x61, 0x66, 0xe9]), ByteString([0xff]))
        let world = try StateMachineFixture()
        for request: InternalRaftRequest.Kind in [
            .authUserAdd(AuthUserAddRequest(name: "root", password: "p")),
            .authUserGrantRole(AuthUserGrantRoleRequest(user: "root", role: "root")),
            .authRoleAdd(AuthRoleAddRequest(name: latin)), .authUserAdd(AuthUserAddRequest(name: broken, password: "p")),
            .authUserGrantRole(AuthUserGrantRoleRequest(user: broken, role: latin)),
            .authRoleGrantPermission(
                AuthRoleGrantPermissionRequest(name: latin, perm: Permission(permType: .readwrite, key: [1]))),
            .authEnable(AuthEnableRequest()),
        ] { world.expectSuccess(request) }
        for world in [world, try world.restarted()] {
            let who = AuthIdentity(user: broken.bytes, authRevision: world.state.auth.revision)
            world.expectSuccess(.put(PutRequest(key: [1])), as: who)
            world.expectFailure(.put(PutRequest(key: [2])), as: who, EtcdError.permissionDenied)
            #expect(try world.state.auth.userRoles(name: broken) == [latin])
            #expect(world.state.auth.roleList() == [latin])
        }
    }
}
