// The agent's interfaces on Linux.

import Glibc
import Host
import IO
import Linux

extension HostEnvironment {
    static func linux(usesSystemd: Bool) -> HostEnvironment {
        HostEnvironment(
            disk: LinuxDisk(), runtime: SystemRuntime(InterruptHandler()), network: LinuxNetwork(),
            programs: usesSystemd ? BinarySandbox.unit : .child, events: JournalEventLog(),
            packagedBinary: MemberProcess.installedBinary() ?? "",
            serverAccount: geteuid() == 0 && usesSystemd ? .system : nil
        ) { try IssuerSettings.issuer($0) }
    }
}

extension ServerAccount {
    fileprivate static let system = ServerAccount {
        SystemAccount.server
    } hasFurtherAccess: { path throws(SystemError) in
        // With an ACL, the group's bits are the most that any of its entries grants.
        guard let status = try FileSystem.statusIfExists(path), status.mode & (status.isDirectory ? 0o010 : 0o040) != 0 else {
            return false
        }
        return try FileSystem.hasAccessControlList(path) || SystemAccount.serverGroups.contains(status.group)
    }
}
