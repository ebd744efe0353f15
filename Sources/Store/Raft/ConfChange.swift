// A configuration change, decoded from a committed entry. A change of one member is applied at once, because the old and the new majority
// overlap. A change of several goes through a joint configuration:
//
//      plain --(several steps, or asked for)--> joint --(empty change)--> plain
//                                                 ^ proposed by the leader itself when autoLeave

import Primitives

package struct ConfChange: Equatable, Sendable {
    /// The raw values are those of raftpb.ConfChangeType.
    package enum Kind: UInt8, Sendable {
        case addNode = 0
        case removeNode = 1
        /// Changes a member's peer URLs. It has no effect on the Raft configuration.
        case updateNode = 2
        case addLearnerNode = 3
    }

    package enum Transition: UInt8, Sendable {
        case auto = 0
        case jointImplicit = 1
        case jointExplicit = 2
    }

    package struct SingleChange: Equatable, Sendable {
        package var kind: Kind
        package var node: MemberID

        package init(_ kind: Kind, _ node: MemberID) {
            self.kind = kind
            self.node = node
        }
    }

    package var transition: Transition
    package var steps: [SingleChange]

    package init(_ steps: [SingleChange], transition: Transition = .auto) {
        self.steps = steps
        self.transition = transition
    }

    package init(_ kind: Kind, _ node: MemberID) { self.init([SingleChange(kind, node)]) }

    /// A no-op, applied in place of a committed change that turned out to be invalid. It advances the applied index, so that the next
    /// change can be proposed.
    package static let nothing = ConfChange(.addNode, .none)

    package var leavesJoint: Bool { steps.isEmpty && transition == .auto }
    var entersJoint: Bool { steps.count > 1 || transition != .auto }
}

extension ConfState {
    /// Returns the configuration after `change`. The caller must have validated the change against the member list.
    package func applying(_ change: ConfChange) -> ConfState {
        var next = self
        if change.leavesJoint {
            invariant(isJoint, "a change leaves a joint configuration that is not there")
            next.leaveJoint()
        } else if change.entersJoint {
            invariant(!isJoint, "a change enters a joint configuration from a joint one")
            next.votersOutgoing = voters
            next.autoLeave = change.transition != .jointExplicit
            for step in change.steps { next.apply(step) }
        } else {
            invariant(!isJoint || change == .nothing, "a plain change while the configuration is joint")
            for step in change.steps { next.apply(step) }
        }
        invariant(!next.voters.isEmpty || voters.isEmpty, "a change removes the last voter")
        next.check()
        return next
    }

    private mutating func apply(_ step: ConfChange.SingleChange) {
        guard step.node != .none else { return }
        switch step.kind {
        case .addNode:
            learners.removeAll { $0 == step.node }
            learnersNext.removeAll { $0 == step.node }
            voters.insertSorted(step.node)
        case .addLearnerNode:
            voters.removeAll { $0 == step.node }
            if votersOutgoing.contains(step.node) {
                learnersNext.insertSorted(step.node)
            } else {
                learners.insertSorted(step.node)
            }
        case .removeNode:
            voters.removeAll { $0 == step.node }
            learners.removeAll { $0 == step.node }
            learnersNext.removeAll { $0 == step.node }
        case .updateNode:
            break
        }
    }

    private mutating func leaveJoint() {
        for id in learnersNext { learners.insertSorted(id) }
        votersOutgoing = []
        learnersNext = []
        autoLeave = false
    }

    func check() { invariant(isValid, "an invalid configuration: \(self)") }

    /// Whether the configuration is consistent: no learner is a voter, `learnersNext` are all outgoing voters, `learnersNext` and
    /// `autoLeave` are set only while joint, and no list has duplicates.
    var isValid: Bool {
        !learners.contains { isVoter($0) } && learnersNext.allSatisfy { votersOutgoing.contains($0) }
            && (isJoint || (learnersNext.isEmpty && !autoLeave))
            && [voters, learners, votersOutgoing].allSatisfy { Set($0).count == $0.count }
    }
}

extension Array where Element == MemberID {
    fileprivate mutating func insertSorted(_ id: MemberID) {
        let place = firstIndex { $0 >= id } ?? count
        if place == count || self[place] != id { insert(id, at: place) }
    }
}
