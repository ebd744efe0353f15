// The findings after a rollback of all hosts has undone grants or revocations (ADR 52).

import Advice
import BackupModel

extension ClusterView {
    /// How to get rid of changes that are not to be repeated.
    private var discardAdvice: String {
        let path = BackupTimeline(cluster: ledger?.cluster ?? "", id: ledger?.timeline.clusterId ?? 0).recordPath
        return "delete \(path) in the backup targets"
    }

    var rollbackSymptoms: [Symptom] {
        guard record?.openOperation == nil else { return [] }
        let cause = "the cluster record was ROLLED BACK"
        var symptoms = undoneAccessChanges.evictedHosts.map { host in
            Symptom(.undoneAccessChanges, on: host, .atRisk, "\(cause), which has undone the eviction of \(host)", [.evict(host: host)])
        }
        if let summary = undoneAccessChanges.summary {
            let text =
                "\(cause), which has undone \(summary). If that was only done in a copy of the hosts, switch the copy off, and "
                + "\(discardAdvice), and the file `record` in the state directory that managed it"
            symptoms.insert(Symptom(.undoneAccessChanges, .atRisk, text, [.apply]), at: 0)
        }
        for host in hostsWithUnverifiedChanges {
            let text =
                "\(host) has found changes of access in a backup target that the cluster lacks and cannot verify. If it was ROLLED BACK, "
                + "repeat the revocations and CA rotations since then. Afterwards, \(discardAdvice)"
            symptoms.append(Symptom(.undoneAccessChanges, on: host, .degraded, text, [.show(.operators)]))
        }
        return symptoms
    }
}
