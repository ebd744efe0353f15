// Detects that a directory above the server's files was closed, or that its binary's file system was mounted noexec, as hardening scripts
// do. A server that runs does not notice, but it cannot be started again. The agent repairs neither, because others use them too.

import IO
import Inventory
import Linux
import Rules

enum PathAccessCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        // An adopted unit runs another binary, as another user.
        guard member.inventory?.adoptedUnit(of: machine.name) == nil, let mounts = try machine.backend.mounts() else { return nil }
        let binary = try DataMounts(machine).resolved(machine.paths.binaryLink)
        let selector = MemberReleaseSelector(machine)
        let isRelease = selector.activeRelease() != nil
        if isRelease, let mount = mounts.mount(of: binary), mount.options.contains("noexec") {
            return HealthFinding(
                problem: .closedPath,
                evidence: "its server cannot start, because \(mount.path) is mounted noexec. Run mount -o remount,exec \(mount.path), and "
                    + "correct /etc/fstab")
        }
        // `FilePermissionCheck` covers Covey's own directories.
        let places = [member.data] + [machine.paths.separateLog(member.inventory)].compactMap(\.self)
        let releases = isRelease ? [FileSystem.parent(of: machine.paths.versions)] : []
        let closed = try FilePermissionCheck(machine).closedDirectories(above: places + releases).joined(separator: " ")
        guard !closed.isEmpty else { return nil }
        return HealthFinding(
            problem: .closedPath, evidence: "its server cannot start, because its user may not enter \(closed). Run chmod a+x \(closed)")
    }
}
