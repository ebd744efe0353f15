// What hosts may decide without an operator: to bootstrap the first timeline, to add members, and to put a newer inventory into effect.
// They may maintain the cluster as its inventory allows. They can never end a timeline, confirm a loss, or change who is trusted.

import Advice
import AgentProtocol
import Primitives

package enum UnattendedPolicy {
    /// Throws unless hosts alone could have derived `record` from its ancestor `basis`.
    package static func check(_ record: ClusterRecord, follows basis: ClusterRecord) throws(RecordError) {
        func require(_ condition: Bool, _ change: String) throws(RecordError) {
            if !condition { throw RecordError("only an operator may \(change)") }
        }
        try require(record.ballot.isSameEpoch(as: basis.ballot) && record.ballot.round > 0, "start a new epoch")
        try require(basis.pauseReason.isEmpty || record.operation?.maintenance?.isReboot == true, "change a paused cluster")
        try require(basis.openOperation?.isOwnedByAgent ?? true, "take over an operator's operation")
        var expected = basis
        (expected.sequence, expected.parent, expected.ballot) = (record.sequence, record.parent, record.ballot)
        (expected.inventory, expected.target, expected.isGenerationAutomatic) =
            (record.inventory, record.target, record.isGenerationAutomatic)
        (expected.membership, expected.operation) = (record.membership, record.operation)
        expected.accessReductions = record.accessReductions
        // The records in between are unknown, and may have been replacements.
        let isReplacement = record.operation?.kind == MaintenanceAction.replace(nil).kind
        let mayReplace = basis.inventory.inventory.maintenance.replacesMembers && (isReplacement || record.sequence != basis.sequence + 1)
        try require(mayReplace || !isReplacement, "enable automatic replacement; to sign the policy, run: \(Remedy.distributeCAs)")
        if mayReplace, record.removedMembers.starts(with: basis.removedMembers) {
            (expected.removedMembers, expected.joining) = (record.removedMembers, record.joining)
            expected.lastReplacement = record.lastReplacement.bounded
            expected.deviations.roles = record.deviations.roles
        }
        try require(record == expected, "end a timeline, or change which certificates and hosts are trusted")
        try require(record.sequence > basis.sequence && record.sequence - basis.sequence < 1 << 32, "skip records")
        guard let operation = record.operation else { throw RecordError("the record has no operation") }
        try require(
            (operation.isReconciliation && operation.arguments.isEmpty || operation.maintenance != nil)
                && operation.options ?? OperationOptions() == OperationOptions(),
            "run this operation, or override a safety check")
        try require(operation.losses.isEmpty && operation.acceptors.isEmpty, "confirm a loss")
        try require(isWellFormed(operation, record), "write such a record")

        let members = record.membership?.members ?? []
        let ids = members.map(\.memberID).filter { $0 != 0 }
        try require(Set(ids).count == ids.count && Set(members.map(\.name)).count == members.count, "record a member twice")
        try require(!members.contains { record.evicted.contains($0.name) }, "admit an evicted host")
        guard let before = basis.membership else {
            return try require(basis.endedTimelines.isEmpty || record.membership == nil, "bootstrap a cluster that existed before")
        }
        guard let after = record.membership, after.token == before.token else { throw RecordError("only an operator may end a timeline") }
        try require(before.state == .pending || after.state == .active && after.clusterID == before.clusterID, "change the cluster ID")
        try require(after.generation >= before.generation, "lower the generation")
        try require(after.isClosed == before.isClosed, "open or close the cluster")
        try require(after.isMigrating == before.isMigrating, "migrate the cluster")
        for old in before.members where !mayReplace || !record.removedMembers.contains(old.memberID) {
            let new = after.member(named: old.name)
            let isKept =
                new?.peerURL == old.peerURL && (old.id.isEmpty || new?.id == old.id) && (!old.wasStarted || new?.wasStarted == true)
            try require(isKept, "remove or move \(old.name)")
        }
        try require(mayReplace || after.members.filter(\.isLeaving) == before.members.filter(\.isLeaving), "remove a member")
    }

    /// Commands print these fields and calculate with them, so a lying coordinator must not be able to choose them freely.
    private static func isWellFormed(_ operation: AgentPB.Operation, _ record: ClusterRecord) -> Bool {
        func isID(_ text: String) -> Bool { text.isEmpty || text.utf8.count == 16 && Hexadecimal.decode(text) != nil }
        let membership = record.membership
        let numbers = [operation.began, operation.changed, operation.tolerance, membership?.generation ?? 0, membership?.bootstrapped ?? 0]
        return numbers.allSatisfy { $0 == $0.bounded } && operation.id.hasPrefix(operation.kind) && isPlainName(operation.id)
            && operation.owner == record.ballot.coordinator && ["open", "done", "failed", "aborted"].contains(operation.state)
            && (operation.completed + [operation.outcome, operation.plan]).allSatisfy { $0 == $0.reported }
            && operation.completed.count < 100
            && operation.progress == nil && (operation.state == "open" || record.target == record.inventory)
            && membership.map {
                $0.cluster == record.inventory.inventory.name && isID($0.clusterID) && $0.members.allSatisfy { isID($0.id) }
            } != false
    }
}
