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
        let closed = try closedDirectories(above: places + releases, machine).joined(separator: " ")
        guard !closed.isEmpty else { return nil }
        return HealthFinding(
            problem: .closedPath, evidence: "its server cannot start, because its user may not enter \(closed). Run chmod a+x \(closed)")
    }

    /// Those above the paths, and above the server's watermarks, that the server's user may not enter.
    static func closedDirectories(above paths: [String], _ machine: Machine) throws(SystemError) -> [String] {
        guard let owner = machine.serverOwner else { return [] }
        let watermarks = machine.paths.root + FileSystem.parent(of: HostFileRenderer.ackWatermarkFile(machine.cluster))
        var all: Set<String> = []
        for var path in (paths + [watermarks]).map(FileSystem.parent) {
            while path.count > machine.paths.root.count + 1, all.insert(path).inserted { path = FileSystem.parent(of: path) }
        }
        var closed: [String] = []
        for path in all.sorted() where try !FilePermissionCheck(machine).hasAccess(owner, read: path, isExecutable: true) {
            if try !machine.backend.mayGrantFurtherAccess(to: path) { closed.append(path) }
        }
        return closed
    }
}
