// The administrator of an adopted cluster may still follow etcd's own procedures. A restore gives the cluster a new ID, and a member that
// is removed and added gets one too. Such servers are neither down nor damaged: the record is out of date.

import Advice
import Inventory

extension ClusterView {
    /// The hosts whose adopted members serve under new IDs, as part of a majority of the voters that is one cluster.
    var hostsToAdoptAgain: [String] {
        guard let inventory = record?.inventory.inventory, case let voters = inventory.voters.map(\.name),
            voters.allSatisfy({ inventory.adoptedUnit(of: $0) != nil })
        else { return [] }
        let serving = members.merging(unrecordedServers) { $1 }.filter(\.value.isHealthy).compactMapValues(\.facts?.clusterID)
        return voters.filter { host in
            guard unrecordedServers[host] != nil, let cluster = serving[host], dataOwner(on: host) == .unknown else { return false }
            return voters.isMajority { serving[$0] == cluster }
        }
    }

    /// Nil if the record has the IDs with which the adopted members serve.
    var outdatedAdoption: Refusal? {
        guard case let hosts = hostsToAdoptAgain, !hosts.isEmpty else { return nil }
        return Refusal(
            "MEMBERS",
            "etcd is serving on \(hosts.joined(separator: ", ")), but with new IDs, as after a restore or a replacement with its own tools",
            "To record them, repeat the adoption with its original arguments", .adopt)
    }

    /// Nil unless most voters have new IDs. Every other rule would then take a cluster that serves for lost.
    var replacedCluster: Refusal? {
        guard let voters = ledger?.voters.map(\.name), voters.isMajority(hostsToAdoptAgain.contains) else { return nil }
        return outdatedAdoption
    }
}
