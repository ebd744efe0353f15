// The units that Covey runs for a member, and what an administrator has added to them.

import Linux

enum OwnUnit: String {
    case server = "covey-server"
    case backupWorker = "covey-backup"

    /// The paths of the drop-ins that Covey does not write.
    func dropIns(on machine: Machine) throws(SystemError) -> [String] {
        guard machine.backend.name == "systemd" else { return [] }
        var paths: [String] = []
        for instance in [machine.cluster, ""] {
            let directory = "/etc/systemd/system/\(rawValue)@\(instance).service.d"
            let names = try machine.disk.namesIfExists(in: machine.paths.root + directory)
            paths += names.filter { $0.hasSuffix(".conf") && !["50-inventory.conf", DataMounts.dropInName].contains($0) }.map {
                "\(directory)/\($0)"
            }
        }
        return paths
    }
}
