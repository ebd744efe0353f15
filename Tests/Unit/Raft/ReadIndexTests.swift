// A heartbeat response proves leadership only for reads that arrived before its heartbeat was sent (etcd issue 20418).

import Primitives
import Raft
import Testing

struct ReadIndexTests {
    private let one = MemberID(1), two = MemberID(2), three = MemberID(3)

    /// Member 1 of three, which leads and has committed an entry of its term.
    private func leader(_ sabotage: InjectedBugs = []) -> RaftNode {
        var restart = RaftNode.InitialState()
        restart.confState = ConfState(voters: [one, two, three])
        var settings = Settings(id: one)
        (settings.preVote, settings.injectedBugs) = (false, sabotage)
        var node = RaftNode(settings: settings, seed: 1, restart: restart)
        node.campaign()
        _ = sent(by: &node)
        node.step(Message(.voteResponse, to: one, from: two, term: node.term))
        _ = sent(by: &node)
        node.step(Message(.appendResponse, to: one, from: two, term: node.term, index: 1))
        _ = sent(by: &node)
        return node
    }

    private func heartbeatContext(of node: inout RaftNode) -> Bytes { sent(by: &node).last { $0.kind == .heartbeat }?.context ?? [] }

    private func echo(_ context: Bytes, from member: MemberID, to node: inout RaftNode) -> Ready {
        node.step(Message(.heartbeatResponse, to: one, from: member, term: node.term, context: context))
        return node.ready()
    }

    @Test(arguments: [false, true]) func `a delayed heartbeat response does not confirm a later read`(isBroken: Bool) {
        var node = leader(isBroken ? .confirmsReadsByToken : [])
        let request = Message(.readIndex, to: one, from: two, entries: [Entry(data: [7])])
        node.step(request)
        let context = heartbeatContext(of: &node)
        let responses = echo(context, from: two, to: &node).messages
        #expect(responses.contains { $0.kind == .readIndexResponse })
        // By now the others may have another leader. A local read arrives, then the retry, then the old response of member 3.
        node.readIndex([8])
        node.step(request)
        _ = sent(by: &node)
        let confirmed = echo(context, from: three, to: &node).readStates
        #expect(confirmed.isEmpty == !isBroken)
    }

    @Test func `a heartbeat response confirms all earlier reads, and no later ones`() {
        var node = leader()
        node.readIndex([1])
        node.readIndex([2])
        let context = heartbeatContext(of: &node)
        node.readIndex([3])
        _ = sent(by: &node)
        let tokens = echo(context, from: three, to: &node).readStates.map(\.token)
        #expect(tokens == [[1], [2]])
    }

    @Test func `a context that the leader never sent confirms nothing`() {
        var node = leader()
        node.readIndex([1])
        _ = sent(by: &node)
        for context in [[1], Bytes(bigEndian: 2), Bytes(bigEndian: .max)] {
            let confirmed = echo(context, from: two, to: &node).readStates
            #expect(confirmed.isEmpty)
        }
    }
}
