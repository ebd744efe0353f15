// Debian's etcd-server keeps its data in /var/lib/etcd, and a migration leaves it there. The package still treats that directory as its
// own: every upgrade closes it to all but its owner, and a purge deletes it.

import AgentProtocol
import Linux
import Rules

struct PackageDirectory {
    private let machine: Machine
    private let data: String

    /// Nil unless the member's data is in that directory.
    init?(_ machine: Machine, data: String) {
        guard MountTable.isPath(data, within: machine.paths.root + AdoptionDraft.packageDirectory) else { return nil }
        self.machine = machine
        self.data = data
    }

    private var path: String { machine.paths.root + AdoptionDraft.packageDirectory }

    /// Gives it to the user that runs the member, unless it has other data too, whose user would then be locked out.
    func give(to user: UInt32) throws(AgentError) {
        let own = [data, machine.paths.separateLog(machine.inventory), path + "/lost+found"].compactMap(\.self)
        try machine.perform {
            guard let status = try machine.disk.statusIfExists(path), status.user != user else { return }
            let others = try machine.disk.names(in: path).map { "\(path)/\($0)" }.filter { entry in
                try !own.contains { MountTable.isPath($0, within: entry) } && machine.disk.statusIfExists(entry)?.isDirectory == true
            }
            if others.isEmpty { try machine.disk.setOwner(path, user: user, group: status.group) }
        }
    }

    /// Nil if the package is gone, including its script.
    func purgeWarning() throws(AgentError) -> AgentPB.Check? {
        guard try machine.exists(machine.paths.root + AdoptionDraft.purgeScript) else { return nil }
        return AgentPB.Check(name: "data.package", verdict: .warn, evidence: AdoptionDraft.purgeDanger, remedy: AdoptionDraft.purgeAdvice)
    }
}
