// A member that somebody else has set up runs under that somebody's unit: Debian's etcd.service, for example. Covey watches it by that
// unit, and stops and starts it when an operator asks for that; it writes none of its settings.
//
//     adopted     /var/lib/covey-agent/NAME/unit names the unit
//     to Covey    it is stopped and kept from starting, its data is given to the server's user and changed, covey-server@NAME takes over
//     and back    the data becomes etcd's again and is given back, and the unit runs it as it did before
//
// The inventory in effect says which it is (`spec.hosts.HOST.unit`); the file is what the agent goes by between two inventories.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux
import Planner
import Primitives
import Protobuf

package struct AdoptedUnit: HostedClusterComponent {
    let hosted: HostedCluster

    private var units: AdoptedUnitRegistry { AdoptedUnitRegistry(directories: directories) }
    var name: String? { get throws(GRPCStatus) { try perform { try units.name(cluster) } } }

    /// Before the files of an inventory are written, which has this unit for the member, or none.
    package func change(to wanted: String?) throws(GRPCStatus) {
        let present = try name
        // An attempt to change its data may have been given up before the unit was left.
        if wanted != nil { try restoreDataOwnership() }
        guard present != wanted else { return }
        let unit = try perform { () throws(SupervisorError) in try backend.state(cluster) }
        let isDown = unit.mainProcess == 0 && unit.active != "active"
        if let present {
            guard isDown else {
                throw GRPCStatus(
                    .failedPrecondition,
                    "the member on \(host.name) runs under the unit \(present), which Covey does not manage. To let Covey "
                        + "run it: covey migrate --to covey. To keep it as it is, set unit: \(present) for \(host.name) in the "
                        + "inventory")
            }
            // Nothing starts it at the next boot; that it may not start is seen to already.
            try perform { () throws(SupervisorError) in try backend.setStartsAtBoot(cluster, false) }
            try perform { () throws(SystemError) in try FileSystem.removeDurably(units.record(cluster)) }
        } else if !isDown {
            throw GRPCStatus(
                .failedPrecondition, "covey-server@\(cluster) is running on \(host.name); \(wanted ?? "") cannot run the same member")
        } else if unit.isEnabled {
            try perform { () throws(SupervisorError) in try backend.setStartsAtBoot(cluster, false) }
        }
        guard let wanted else { return }
        // Made for our own unit, it would give the data to our user at the next boot.
        try perform { try FileSystem.remove("\(directories.root)/etc/tmpfiles.d/covey-\(cluster).conf") }
        try perform { () throws(SystemError) in
            try FileSystem.makeDirectories(directories.records(cluster))
            try FileSystem.write(Array(wanted.utf8), to: units.record(cluster), mode: 0o600)
        }
        try perform { () throws(SystemError) in try FileSystem.syncParent(of: units.record(cluster)) }
        try perform { () throws(SupervisorError) in try backend.setHealthTimerEnabled(cluster, true) }
    }

    // MARK: Its data

    private var ownerRecord: String { directories.records(cluster) + "/unit-owner" }

    private var dataDirectories: [String] {
        let inventory = hosted.inventory
        return [directories.data(cluster, inventory)] + (inventory?.walDirectory.map { [directories.root + $0] } ?? [])
    }

    /// The member is down, and its data is about to be changed by the server's user. Whose it was is written down first.
    package func takeDataOwnership() throws(GRPCStatus) {
        guard try name != nil, let owner = hostState.serverOwner else { return }
        if try !hostState.exists(ownerRecord) {
            let status = try perform { try FileSystem.status(dataDirectories[0]) }
            try perform { () throws(SystemError) in
                try FileSystem.write(Array("\(status.user) \(status.group)".utf8), to: ownerRecord, mode: 0o600)
            }
            try perform { () throws(SystemError) in try FileSystem.syncParent(of: ownerRecord) }
        }
        for place in dataDirectories {
            try MemberDataPaths.makeParentTraversable(to: place, hostState)
            try chownRecursively(place, owner.user, owner.group)
        }
    }

    /// To the user the unit runs as.
    private func restoreDataOwnership() throws(GRPCStatus) {
        guard let bytes = try perform({ try FileSystem.readIfExists(ownerRecord) }) else { return }
        let ids = String(decoding: bytes, as: UTF8.self).split(separator: " ").compactMap { UInt32($0) }
        guard ids.count == 2 else {
            throw GRPCStatus(
                .dataLoss,
                "\(ownerRecord) on \(host.name) does not record the data's original owner; write the numeric user and group IDs into it")
        }
        for place in dataDirectories { try chownRecursively(place, ids[0], ids[1]) }
        try perform { try FileSystem.remove(ownerRecord) }
    }

    private func chownRecursively(_ path: String, _ user: UInt32, _ group: UInt32) throws(GRPCStatus) {
        let names = try perform {
            try FileSystem.setOwner(path, user: user, group: group)
            return try FileSystem.status(path, followingLinks: false).isDirectory ? FileSystem.names(in: path) : []
        }
        for name in names { try chownRecursively("\(path)/\(name)", user, group) }
    }
}
