// Compares the sources of a recovery.

import Primitives
import RecoveryModel
import Testing

@Suite struct RecoverySourceTests {
    /// The member is at index 20, and its revision is 10 or unknown.
    @Test(
        arguments: [
            (10, 11, 19, "1 revisions"), (10, 10, 23, "3 log entries"), (10, 10, 20, nil), (0, 5, 12, nil), (0, 15, 22, "2 log entries"),
        ] as [(Int64, Int64, UInt64, String?)])
    func `a backup leads only by what it is known to have`(own: Int64, revision: Int64, index: UInt64, lead: String?) {
        let member = RecoverySource(.member(host: "a"), timeline: ClusterID(1), revision: own, time: 0, index: 20, term: 2)
        var backup = RecoverySource(
            .backup(target: "b", isEncrypted: true), timeline: ClusterID(1), revision: revision, time: 9, index: index, term: 2)
        #expect(backup.lead(over: member) == lead)
        backup.term = 3
        #expect(backup.lead(over: member) != nil)
        backup.timeline = ClusterID(2)
        #expect(backup.lead(over: member) == nil)
    }

    private func disk(revision: Int64, applied: LogIndex, commit: LogIndex, end: LogIndex, term: Term = 2) -> RecoverySource {
        let state = OfflineMemberState(
            engine: "etcd", member: MemberID(1), cluster: ClusterID(1), term: term, vote: MemberID(1), commit: commit,
            end: .init(term: term, index: end), applied: applied, revision: revision, members: [])
        return RecoverySource(.member(host: "a"), state)
    }

    /// etcd 3.4 does not record that it has applied a login.
    @Test func `entries that a store has not applied are not counted as revisions`() {
        let old = disk(revision: 13, applied: 20, commit: 80, end: 80)
        let new = disk(revision: 18, applied: 90, commit: 90, end: 90)
        #expect(old.revisionText == "13 to 73" && new.revisionText == "18")
        #expect(old.lead(over: new) == nil && new.lead(over: old) == "10 log entries")
        let backup = RecoverySource(
            .backup(target: "b", isEncrypted: true), timeline: ClusterID(1), revision: 15, time: 9, index: 84, term: 2)
        #expect(old.lead(over: backup) == nil && backup.lead(over: old) == "4 log entries")
        #expect([backup, new].best(aheadOf: old) == new && [new, backup].best(aheadOf: old) == new)
    }

    @Test func `a member may have the writes of a backup without knowing that they are committed`() {
        let backup = RecoverySource(
            .backup(target: "b", isEncrypted: true), timeline: ClusterID(1), revision: 18, time: 9, index: 31, term: 2)
        let member = disk(revision: 13, applied: 26, commit: 26, end: 31)
        #expect(backup.lead(over: member) == "up to 5 revisions" && member.mayCatchUp(with: backup))
        #expect(!disk(revision: 13, applied: 26, commit: 26, end: 30).mayCatchUp(with: backup))
        #expect(!disk(revision: 13, applied: 26, commit: 26, end: 31, term: 1).mayCatchUp(with: backup))
    }

    @Test func `a disk leads only by committed entries`() {
        let member = disk(revision: 10, applied: 20, commit: 20, end: 25)
        #expect(disk(revision: 10, applied: 20, commit: 20, end: 90).lead(over: member) == nil)
        #expect(disk(revision: 10, applied: 20, commit: 30, end: 90).lead(over: member) == "5 log entries")
        #expect(disk(revision: 13, applied: 23, commit: 23, end: 23).lead(over: member) == nil)
        #expect(disk(revision: 13, applied: 23, commit: 23, end: 23, term: 3).lead(over: member) == "3 revisions")
    }
}
