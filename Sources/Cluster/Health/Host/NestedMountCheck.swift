// Detects a mount in what the quarantine renames: the directory `member`, and that of a separate log. The renaming would fail, or take the
// mount along, and then the next boot would mount the old files over those of the new member.

import Linux
import Rules

enum NestedMountCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? { try evaluate(machine) }

    static func evaluate(_ machine: Machine) throws(SystemError) -> HealthFinding? {
        guard let inventory = machine.inventory, let points = try machine.backend.mounts()?.mounts.map(\.path) else { return nil }
        let member = try DataMounts(machine).resolved(machine.paths.data(inventory)) + "/member"
        var log: String?
        if let separate = machine.paths.separateLog(inventory) { log = try DataMounts(machine).resolved(separate) }
        guard let point = points.first(where: { MountTable.isPath($0, within: member) || $0 == log }) else { return nil }
        let advice =
            point == log
            ? "move the files into a directory of the same name on that disk, copy there whatever else the parent directory holds, "
                + "and mount the disk one level higher"
            : "copy the files to the disk below, and remove that mount"
        return HealthFinding(
            problem: .nestedMount,
            evidence: "no member can be restored or rebuilt there, because \(point) is a mount point. With the member stopped, \(advice). "
                + "Also change /etc/fstab, and check the status again")
    }
}
