// The other clusters on this host. A port or a directory belongs to the cluster that has rendered it first, even while its member is down.

import IO
import Inventory
import Linux
import Rules

package struct OtherClusters {
    /// The other agents that are enrolled.
    package let agents: [(host: HostRecord, paths: AgentPaths)]

    private let disk: any Disk

    package init(than own: AgentPaths, on disk: any Disk) throws {
        self.disk = disk
        agents = try AgentInstance.all.filter { $0 != own.instance }.compactMap { instance in
            let paths = AgentPaths(root: own.root, instance: instance)
            return try HostRecord(in: paths, on: disk).map { ($0, paths) }
        }
    }

    /// Why this host's member cannot have the port; nil if it can.
    func conflict(port: Int) throws -> String? {
        for (host, paths) in agents {
            let member = try inventory(host, paths)?.hosts.first { $0.name == host.name }
            let ofAgent = [paths.instance.agentPort, paths.instance.metricsPort, paths.instance.statusPagePort]
            guard ofAgent.contains(port) || [member?.clientPort, member?.peerPort, member?.metricsPort].contains(port) else { continue }
            return "port \(port) belongs to cluster \(host.cluster) on this host"
        }
        return nil
    }

    func conflict(directoriesOf own: Inventory) throws -> String? { try conflict(directories: directories(own)) }

    private func directories(_ inventory: Inventory?) -> [String] {
        [inventory?.dataDirectory, inventory?.walDirectory].compactMap(\.self)
    }

    /// Why this host's member cannot have these directories; nil if it can.
    func conflict(directories own: [String]) throws -> String? {
        func overlap(_ a: String, _ b: String) -> Bool { zip(a.split(separator: "/"), b.split(separator: "/")).allSatisfy { $0 == $1 } }
        for (host, paths) in agents {
            for taken in directories(try inventory(host, paths)) {
                guard let wanted = own.first(where: { overlap($0, taken) }) else { continue }
                return "\(wanted) overlaps \(taken), which belongs to cluster \(host.cluster) on this host; change spec.storage"
            }
        }
        return nil
    }

    package func conflict(with own: Inventory, _ host: Inventory.Host) throws -> String? {
        try conflict(directoriesOf: own) ?? [host.clientPort, host.peerPort, host.metricsPort].compactMap(conflict(port:)).first
    }

    private func inventory(_ host: HostRecord, _ paths: AgentPaths) throws -> Inventory? {
        let path = paths[host.cluster].inventory
        return try disk.readIfExists(path).map { try InventoryFile.parse($0, path).inventory }
    }
}
