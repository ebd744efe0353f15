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
}
