// Entries that delete or count many keys are applied incrementally, which clients must not be able to observe except as latency.

import CoveyClient
import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import StateMachine
import Testing

@testable import Replica

@Suite struct IncrementalApplyTests {
    enum Deletion: CaseIterable { case delete, txn, lease, txnWithRange }

    private static let keys = ReplicaSettings().incrementalKeysMin + 3_000

    /// A member with many keys, and the call that deletes them all.
    private func filled(_ loop: EventLoop, _ way: Deletion?, keys: Int = keys) throws -> LoopbackMember {
        let one = try LoopbackMember(loop)
        var (grant, revoke) = (LeaseGrantRequest(), LeaseRevokeRequest())
        (grant.ttl, grant.id, revoke.id) = (1_000, 7, 7)
        one.call(RPC.Lease.leaseGrant, grant)
        one.then { member in
            for number in 0..<keys {
                let key: Bytes = [1, UInt8(number >> 16), UInt8(number >> 8 & 255), UInt8(number & 255)]
                let message = PutRequest(key: key, value: [1], lease: way == .lease ? 7 : 0).encoded()
                member.proposals.add(try CheckedPut(message.rawSpan).checked, identity: .anonymous, .discard)
            }
        }
        // On a busy machine, a call behind all those puts would time out.
        one.wait { $0.state.kv.currentRevision > keys }
        let delete = DeleteRangeRequest(key: [1], rangeEnd: [2], prevKv: true)
        switch way {
        case .delete: one.call(RPC.KV.deleteRange, delete)
        case .txnWithRange:
            let all = RequestOp(request: .requestRange(RangeRequest(key: [1], rangeEnd: [2])))
            one.call(RPC.KV.txn, TxnRequest(success: [all, RequestOp(request: .requestDeleteRange(delete))]))
        case .txn: one.call(RPC.KV.txn, TxnRequest(success: [RequestOp(request: .requestDeleteRange(delete))]))
        case .lease: one.call(RPC.Lease.leaseRevoke, revoke)
        case nil: break
        }
        return one
    }

    private func count(_ member: Replica) -> Int64? {
        var (options, bytes) = (RangeOptions(), Bytes())
        options.limit = 2
        let (from, to): (Bytes, Bytes) = ([1], [2])
        return (try? member.state.kv.range(from.rawSpan, to.rawSpan, options, into: &bytes))?.count
    }

    @Test(arguments: Deletion.allCases)
    func `reads during a large delete see all of its keys or none`(way: Deletion) throws {
        let loop = try EventLoop()
        let one = try filled(loop, way)
        let member = one.member
        // While it is under way, the whole former state is there, and transactions can read it.
        var (slices, seen, revisions) = (0, Set<Int64?>(), Set<Int64>())
        let all = RangeRequest(key: [1], rangeEnd: [2], countOnly: true)
        let read = TxnRequest(success: [RequestOp(request: .requestRange(all))]).encoded()
        var responses = Set<Bytes>()
        loop.atEndOfIteration {
            guard member.applier.isInsideEntry else { return }
            slices += 1
            seen.insert(count(member))
            revisions.insert(member.state.kv.currentRevision)
            var response = Bytes()
            do { try member.state.readOnlyTxn(read.rawSpan, .anonymous, into: &response) } catch { Issue.record(error) }
            responses.insert(response)
        }
        one.run { loop.stop() }
        #expect(one.statuses.filter { !$0.isOK }.isEmpty)
        #expect(slices > 1)
        #expect(seen == [Int64(Self.keys)] && revisions.count == 1 && responses.count == 1)
        #expect(count(member) == 0 && member.state.kv.currentRevision == revisions.first.map { $0 + 1 })
        #expect(!member.state.lessor.hasKeys)
    }

    @Test(arguments: [false, true])
    func `keys below a new quota are counted incrementally`(inTransaction: Bool) throws {
        let loop = try EventLoop()
        // Counting is fast, and on a busy machine a slice lasts five times as long as usual.
        let one = try filled(loop, nil, keys: 6 * Self.keys)
        let member = one.member
        func rule(_ prefix: Bytes, _ limit: String) -> PutRequest {
            PutRequest(key: PrefixQuotas.rulePrefix + prefix, value: Bytes(limit.utf8))
        }
        one.call(RPC.KV.put, rule([9], "100"))
        if inTransaction {
            one.call(RPC.KV.txn, TxnRequest(success: [RequestOp(request: .requestPut(rule([1], "1000")))]))
        } else {
            one.call(RPC.KV.put, rule([1], "1000"))
        }
        one.call(RPC.KV.put, PutRequest(key: [1, 255], value: [1]))
        var meanwhile = Set<[Bytes]>()
        loop.atEndOfIteration { if member.applier.isInsideEntry { meanwhile.insert(member.applier.quotas.quotas.map(\.prefix)) } }
        one.run { loop.stop() }
        #expect(meanwhile == [[[9]]], "the former rule holds, and the new one not before it is counted")
        #expect(one.statuses.map(\.code).suffix(2) == [.ok, .failedPrecondition])
        let counted = PrefixQuotas()
        counted.reload(member.state.kv)
        #expect(member.applier.quotas.quotas == counted.quotas)
    }

    @Test func `watchers receive all deletions incrementally`() throws {
        let loop = try EventLoop()
        let one = try filled(loop, .delete)
        let hub = one.member.applier.hub
        var request = WatcherRequest()
        (request.key, request.end) = ([1], [2])
        // On a stream that nobody reads.
        _ = try hub.create(request, on: hub.open(tag: 0), one.member.state.kv)
        var (slicesAfter, deliveredCounts, applied, stored) = (0, Set<UInt64>(), LogIndex(0), LogIndex(0))
        loop.atEndOfIteration {
            let member = one.member
            guard member.applier.isInsideEntry || hub.isNotifying else { return }
            deliveredCounts.insert(hub.eventsDelivered)
            guard count(member) == 0 else { return }
            slicesAfter += 1
            guard applied == 0 else { return }
            // The client has its response, and may request a snapshot.
            applied = member.state.appliedIndex
            member.storeWriter.afterCommit { stored = StateMachine.appliedIndex(in: member.store.view()) }
        }
        func stopWhenStored() {
            if stored > 0 || applied == 0 && one.member.applier.isIdle { return loop.stop() }
            loop.schedule(after: 1_000_000, stopWhenStored)
        }
        one.run(stopWhenStored)
        #expect(applied > 0 && stored >= applied)
        #expect(deliveredCounts == [UInt64(Self.keys)] && slicesAfter > 0, "only of the puts")
        #expect(hub.eventsDelivered == UInt64(2 * Self.keys))
    }

    @Test func `a stopping member finishes the long entry first`() throws {
        let loop = try EventLoop()
        let one = try filled(loop, .delete)
        var wasUnderWay = false
        loop.atEndOfIteration {
            guard one.member.applier.isInsideEntry else { return }
            wasUnderWay = true
            loop.stop()
        }
        one.run {}
        #expect(wasUnderWay && !one.member.applier.isInsideEntry)
        #expect(count(one.member) == 0 && !one.member.state.hasBatch)
    }
}
