// Debian's etcd-server keeps its data in /var/lib/etcd, and a migration leaves it there. The package still treats that directory as its
// own: every upgrade closes it to all but its owner, and a purge deletes it.

import AgentProtocol
import Linux
import Rules

struct PackageDirectory {
    private let machine: Machine
    private let data: String

    /// Nil unless the member's data is in that directory, or is that directory.
    init?(_ machine: Machine, data: String) {
        guard MountTable.isPath(data, within: machine.paths.root + AdoptionDraft.packageDirectory) else { return nil }
        self.machine = machine
        self.data = data
    }

    var path: String { machine.paths.root + AdoptionDraft.packageDirectory }

    /// The agent would no longer follow a link that it had given to another user.
    var isLink: Bool { get throws(AgentError) { try machine.perform { try !machine.disk.linkTarget(path).isEmpty } } }

    /// A directory in it that is not the member's. Its user would be locked out if Covey's server got the package's directory.
    func otherDirectory() throws(AgentError) -> String? {
        let own = [data, machine.paths.separateLog(machine.inventory), path + "/lost+found"].compactMap(\.self)
        return try machine.perform {
            try machine.disk.namesIfExists(in: path).sorted().map { "\(path)/\($0)" }.first { entry in
                try !entry.contains(".quarantine-") && !own.contains { MountTable.isPath($0, within: entry) }
                    && machine.disk.statusIfExists(entry)?.isDirectory == true
            }
        }
    }

    var canBeGiven: Bool { get throws(AgentError) { try isLink ? false : otherDirectory() == nil } }

    /// Gives it to the user that runs the member, unless it is shared. It stays closed to all others.
    func give(to user: UInt32) throws(AgentError) {
        guard let status = try machine.perform({ try machine.disk.statusIfExists(path) }), status.user != user, try canBeGiven
        else { return }
        try machine.perform { try machine.disk.setOwner(path, user: user, group: status.group) }
    }

    /// Nil if the package is gone, including its script.
    func purgeWarning() throws(AgentError) -> AgentPB.Check? {
        guard try machine.exists(machine.paths.root + AdoptionDraft.purgeScript) else { return nil }
        return AgentPB.Check(name: "data.package", verdict: .warn, evidence: AdoptionDraft.purgeDanger, remedy: AdoptionDraft.purgeAdvice)
    }
}
