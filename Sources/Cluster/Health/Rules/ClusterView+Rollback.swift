// The findings after a rollback of all hosts has undone revocations (ADR 52).

import Advice
import BackupModel

extension ClusterView {
    /// How to get rid of revocations that are not to be repeated.
    private var discardAdvice: String {
        let path = BackupTimeline(cluster: ledger?.cluster ?? "", id: ledger?.timeline.clusterId ?? 0).recordPath
        return "delete \(path) in the backup targets"
    }

    var rollbackSymptoms: [Symptom] {
        guard record?.openOperation == nil else { return [] }
        let cause = "the cluster record was ROLLED BACK"
        var symptoms = undoneRevocations.evictedHosts.map { host in
            Symptom(.undoneRevocations, on: host, .atRisk, "\(cause), which has undone the eviction of \(host)", [.evict(host: host)])
        }
        if let summary = undoneRevocations.summary {
            let text =
                "\(cause), so these have access again: \(summary). If they were revoked only in a copy of the hosts, switch that off, and "
                + "\(discardAdvice), and the file `record` in the state directory that managed it"
            symptoms.insert(Symptom(.undoneRevocations, .atRisk, text, [.apply]), at: 0)
        }
        for host in hostsWithUnverifiedRevocations {
            let text =
                "\(host) has found revocations in a backup target that the cluster lacks and cannot verify. If it was ROLLED BACK, repeat "
                + "the revocations and CA rotations since then. Afterwards, \(discardAdvice)"
            symptoms.append(Symptom(.undoneRevocations, on: host, .degraded, text, [.show(.operators)]))
        }
        return symptoms
    }
}
