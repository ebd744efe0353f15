// Applies the same random entries to two state machines: atomically to one, and in steps with reads in between to the other.

import GRPC
import MVCC
import Primitives
import Protobuf
import Testing

@testable import StateMachine

private struct EntryGenerator {
    var random: SeededRandom

    mutating func number(_ range: ClosedRange<Int64>) -> Int64 { Int64.random(in: range, using: &random) }
    mutating func flag(oneIn odds: Int64) -> Bool { number(1...odds) == 1 }
    mutating func key() -> Bytes { [UInt8(number(1...4)), UInt8(number(1...12))] }
    mutating func end() -> Bytes { flag(oneIn: 3) ? [] : flag(oneIn: 6) ? [0] : key() }
    mutating func delete() -> DeleteRangeRequest { DeleteRangeRequest(key: key(), rangeEnd: end(), prevKv: flag(oneIn: 2)) }

    mutating func put() -> PutRequest {
        PutRequest(
            key: flag(oneIn: 10) ? PrefixQuotas.rulePrefix + key().prefix(1) : key(), value: bytes("\(number(0...9_999))"),
            lease: flag(oneIn: 3) ? number(1...2) : 0, prevKv: flag(oneIn: 2))
    }

    mutating func operation(depth: Int) -> RequestOp {
        switch number(0...6) {
        case 0: return RequestOp(request: .requestDeleteRange(delete()))
        case 1:
            var range = RangeRequest(key: key(), rangeEnd: end(), limit: number(0...5), revision: flag(oneIn: 4) ? number(1...60) : 0)
            if flag(oneIn: 3) { range.sortTarget = .value }
            return RequestOp(request: .requestRange(range))
        case 2...3 where depth < 3: return RequestOp(request: .requestTxn(txn(depth: depth + 1)))
        default: return RequestOp(request: .requestPut(put()))
        }
    }

    mutating func txn(depth: Int) -> TxnRequest {
        var txn = TxnRequest()
        for _ in 0..<number(0...2) {
            var compare = Compare()
            (compare.key, compare.rangeEnd, compare.result, compare.targetUnion) = (key(), end(), .less, .version(number(1...4)))
            txn.compare.append(compare)
        }
        for _ in 0..<number(0...5) { txn.success.append(operation(depth: depth)) }
        for _ in 0..<number(0...5) { txn.failure.append(operation(depth: depth)) }
        return txn
    }

    mutating func entry() -> Bytes {
        let kind: InternalRaftRequest.Kind =
            switch number(0...19) {
            case 0: .deleteRange(delete())
            case 1: .leaseRevoke(LeaseRevokeRequest(id: number(1...2)))
            case 2...5: .leaseGrant(LeaseGrantRequest(ttl: 10, id: number(1...2)))
            case 6...12: .txn(txn(depth: 0))
            default: .put(put())
            }
        return flag(oneIn: 50) ? [] : InternalRaftRequest(kind: kind, header: RequestHeader(id: 1)).encoded()
    }
}

@Suite struct StepwiseApplyTests {
    private func readAll(_ state: StateMachine) throws -> Bytes {
        let request = TxnRequest(success: [RequestOp(request: .requestRange(RangeRequest(key: [0], rangeEnd: [0])))]).encoded()
        var output: Bytes = []
        try state.readOnlyTxn(request.rawSpan, .anonymous, into: &output)
        return output
    }

    private func remainder(_ fixture: StateMachineFixture) throws -> Bytes {
        guard let cursor = fixture.state.responseCursor.take() else { return [] }
        var output: Bytes = []
        while try !cursor.measure(fixture.state.kv) {}
        while !cursor.isFinished { try cursor.find(fixture.state.kv, weightMax: 1_000).read(fixture.store.view(), into: &output) }
        return output
    }

    @Test(arguments: UInt64(1)...24) func `applying in steps equals applying at once`(seed: UInt64) throws {
        var generator = EntryGenerator(random: SeededRandom(seed: seed))
        var stalls = SeededRandom(seed: seed)
        let (atomic, stepped, quotas) = (try StateMachineFixture(), try StateMachineFixture(), PrefixQuotas())
        let state = stepped.state
        if seed % 2 == 0 { state.responseWeightMax = 1_000 }
        if seed % 3 == 0 { state.kv.diskStalls.check = { stalls.chance(1, in: 2) } }
        for index in LogIndex(1)...120 {
            let (data, isAwaited, before) = (generator.entry(), !generator.flag(oneIn: 4), try readAll(atomic.state))
            var output: Bytes = []
            let result = atomic.state.apply(index: index, term: 2, data: data.rawSpan, isAwaited: isAwaited, output: &output)
            var callsLeft = 2
            let apply = state.beginApply(index: index, term: 2, data: data, isAwaited: isAwaited) { budget in
                #expect(state.kv.changes.count == atomic.state.kv.changes.count)
                if quotas.update(state.kv, budget: budget) { callsLeft -= 1 }
                return callsLeft == 0
            }
            while !apply.step(budget: generator.flag(oneIn: 20) ? .max : Int(generator.number(1...Int64(1 + seed % 5)))) {
                try #require(try readAll(state) == before && state.appliedIndex == index - 1)
            }
            try #require(apply.result == result && callsLeft == (result.hasChanges ? 0 : 2))
            try #require(try apply.output + remainder(stepped) == output)
            for lease in [LeaseID(1), LeaseID(2)] {
                #expect(state.lessor.sortedKeys(of: lease) == atomic.state.lessor.sortedKeys(of: lease))
            }
            let measured = PrefixQuotas()
            measured.reload(atomic.state.kv)
            #expect(quotas.quotas == measured.quotas)
            if index % 10 == 0 { for fixture in [atomic, stepped] { fixture.submit() } }
        }
        #expect(StateMachineFixture.dump(stepped.store.view()) == StateMachineFixture.dump(atomic.store.view()))
    }

    /// A pass that ignored its budget would block the event loop, and give the right result all the same.
    @Test func `every pass over many keys keeps to the budget`() throws {
        let delete = DeleteRangeRequest(key: [1], rangeEnd: [2])
        var compare = Compare()
        (compare.key, compare.rangeEnd, compare.result) = ([1], [2], .greater)
        let nested = TxnRequest(compare: [compare], success: [RequestOp(request: .requestDeleteRange(delete))])
        let cases: [(InternalRaftRequest.Kind, passes: Int)] = [
            (.deleteRange(delete), 2), (.leaseRevoke(LeaseRevokeRequest(id: 1)), 2),
            (.txn(TxnRequest(success: [RequestOp(request: .requestTxn(nested))])), 3),
            (.put(PutRequest(key: PrefixQuotas.rulePrefix + [1], value: bytes("9"))), 1),
        ]
        for (kind, passes) in cases {
            let (fixture, quotas) = (try StateMachineFixture(), PrefixQuotas())
            fixture.apply(.leaseGrant(LeaseGrantRequest(ttl: 10, id: 1)))
            for i in 0..<600 { fixture.apply(.put(PutRequest(key: [1] + bytes("\(i)"), lease: 1))) }
            let data = InternalRaftRequest(kind: kind, header: RequestHeader(id: 1)).encoded()
            let apply = fixture.state.beginApply(index: 1_000, term: 2, data: data, isAwaited: true) {
                quotas.update(fixture.state.kv, budget: $0)
            }
            var steps = 1
            while !apply.step(budget: 10) { steps += 1 }
            #expect(steps / 60 == passes, "\(kind)")
            #expect(quotas.takeRulesChanged() == (passes == 1) && !quotas.takeRulesChanged())
        }
    }
}
