// An adopted member runs under a unit that Covey did not install, such as Debian's etcd.service. The agent monitors, stops and starts that
// unit, but writes none of its server's settings.
//
//     adopted     /var/lib/covey-agent/NAME/unit names the unit
//     to Covey    the unit is stopped and fenced, the server's user gets the data, and covey-server@NAME takes over
//     and back    the data is converted and returned to its owner, and the unit runs as before

import Advice
import Linux
import Rules

package struct AdoptedUnit {
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    private var units: AdoptedUnitRegistry { AdoptedUnitRegistry(machine.paths.agent, on: machine.disk) }
    var name: String? { get throws(AgentError) { try machine.perform { try units.name(machine.cluster) } } }

    /// Before the files of an inventory are written, which has this unit for the member, or none.
    package func change(to wanted: String?) throws(AgentError) {
        let present = try name
        // A migration may have been aborted after the data had changed its owner.
        if wanted != nil { try restoreDataOwnership() }
        guard present != wanted else { return }
        let unit = try machine.unit()
        let isDown = unit.mainProcess == 0 && unit.active != "active"
        if let present {
            guard isDown else {
                throw AgentError(
                    .refused,
                    "the member on \(machine.name) runs under the unit \(present), which Covey does not manage. To let Covey "
                        + "run it: \(Remedy.migrate(engine: "covey")). To keep it as it is, set unit: "
                        + "\(present) for \(machine.name) in the "
                        + "inventory")
            }
            if try machine.exists(dataDirectories[0]) { try takeDataOwnership() }
            // Nothing starts it at the next boot; that it may not start is seen to already.
            try machine.perform { () throws(SupervisorError) in try machine.backend.setStartsAtBoot(machine.cluster, false) }
            try machine.perform { () throws(SystemError) in try machine.disk.remove(units.record(machine.cluster)) }
        } else if !isDown {
            throw AgentError(
                .refused, "covey-server@\(machine.cluster) is running on \(machine.name); \(wanted ?? "") cannot run the same member")
        } else if unit.isEnabled {
            try machine.perform { () throws(SupervisorError) in try machine.backend.setStartsAtBoot(machine.cluster, false) }
        }
        guard let wanted else { return }
        // This file is for Covey's unit, and would give the data to Covey's user at the next boot.
        try machine.perform { try machine.disk.remove("\(machine.paths.root)/etc/tmpfiles.d/covey-\(machine.cluster).conf") }
        try machine.perform { () throws(SystemError) in
            try machine.disk.makeDirectories(machine.paths.records)
            try machine.disk.write(Array(wanted.utf8), to: units.record(machine.cluster), mode: 0o600)
        }
        try machine.perform { () throws(SupervisorError) in try machine.backend.setHealthTimerEnabled(machine.cluster, true) }
    }

    // MARK: Its data

    private var ownerRecord: String { machine.paths.records + "/unit-owner" }

    var dataDirectories: [String] {
        let inventory = machine.inventory
        return [machine.paths.data(inventory)] + (inventory?.walDirectory.map { [machine.paths.root + $0] } ?? [])
    }

    /// Nil unless the member is adopted. A unit may start etcd as another user than its own, so existing data decides.
    var dataOwner: (user: UInt32, group: UInt32)? {
        get throws(AgentError) {
            guard try name != nil, machine.serverAccount != nil else { return nil }
            if let status = try machine.perform({ try machine.disk.statusIfExists(dataDirectories[0] + "/member") }) {
                return (status.user, status.group)
            }
            return try machine.perform { () throws(SupervisorError) in try machine.backend.account(machine.cluster) }
        }
    }

    /// Why Covey's server cannot take over the adopted member's data; nil if it can.
    func takeoverProblem() throws(AgentError) -> String? {
        guard try name != nil else { return nil }
        let directories = dataDirectories
        let others = try machine.perform { try machine.disk.namesIfExists(in: directories[0]) }.filter { name in
            !["member", "lost+found", "quarantine", "."].contains(where: name.hasPrefix) && !name.contains(".quarantine-")
                && !directories.contains { MountTable.isPath($0, within: "\(directories[0])/\(name)") }
        }
        if let other = others.min() {
            return "\(machine.displayPath(directories[0])) on \(machine.name) also has \(other), but Covey's server gets that directory to "
                + "itself. Move that elsewhere, or give etcd a directory of its own and adopt it again"
        }
        for log in directories.dropFirst() {
            let names = try machine.perform { try machine.disk.namesIfExists(in: log) }
            let isOwn = { (name: String) in name == "lost+found" || [".wal", ".tmp", ".broken"].contains(where: name.hasSuffix) }
            guard let other = names.filter({ !isOwn($0) }).min() else { continue }
            return "\(machine.displayPath(log)) on \(machine.name) also has \(other), which is no part of the log. Move it elsewhere"
        }
        if let package = PackageDirectory(machine, data: directories[0]), try package.isLink {
            return "\(machine.displayPath(package.path)) on \(machine.name) is a symbolic link, but Covey's server needs to own that "
                + "directory. Use a bind mount instead"
        }
        if let package = PackageDirectory(machine, data: directories[0]), package.path != directories[0],
            let other = try package.otherDirectory()
        {
            return
                "Covey's server needs to own \(machine.displayPath(package.path)) on \(machine.name), because each upgrade of etcd's "
                + "package closes it to others. Move \(machine.displayPath(other)) elsewhere"
        }
        return nil
    }

    /// The member is down, and its data is about to be changed by the server's user. Whose it was is written down first.
    package func takeDataOwnership() throws(AgentError) {
        guard try name != nil, let owner = try machine.serverAccount?.require() else { return }
        if try !machine.exists(ownerRecord) {
            // The directory itself may be root's, with etcd's user only in its group.
            let status = try machine.perform {
                try machine.disk.statusIfExists(dataDirectories[0] + "/member") ?? machine.disk.status(dataDirectories[0])
            }
            try machine.perform { () throws(SystemError) in
                try machine.disk.write(Array("\(status.user) \(status.group)".utf8), to: ownerRecord, mode: 0o600)
            }
        }
        for place in dataDirectories where try machine.exists(place) { try chownRecursively(place, owner.user, owner.group) }
        try PackageDirectory(machine, data: dataDirectories[0])?.give(to: owner.user)
    }

    /// The former etcd's installation may take its directory back, as a tmpfiles.d rule does at each boot.
    package func keepPackageDirectory() throws(AgentError) {
        guard try name == nil, try machine.exists(ownerRecord), let owner = machine.serverOwner else { return }
        try PackageDirectory(machine, data: dataDirectories[0])?.give(to: owner.user)
    }

    /// To the user the unit runs as.
    private func restoreDataOwnership() throws(AgentError) {
        guard let bytes = try machine.perform({ try machine.disk.readIfExists(ownerRecord) }) else { return }
        let ids = String(decoding: bytes, as: UTF8.self).split(separator: " ").compactMap { UInt32($0) }
        guard ids.count == 2 else {
            throw AgentError(
                .refused,
                "\(ownerRecord) on \(machine.name) does not record the data's original owner; write the numeric user and group IDs into it")
        }
        for place in dataDirectories { try chownRecursively(place, ids[0], ids[1]) }
        try PackageDirectory(machine, data: dataDirectories[0])?.give(to: ids[0])
        try machine.perform { try machine.disk.remove(ownerRecord) }
    }

    private func chownRecursively(_ path: String, _ user: UInt32, _ group: UInt32) throws(AgentError) {
        _ = try machine.perform { try machine.disk.setOwnerRecursively(path, user: user, group: group) }
    }
}
