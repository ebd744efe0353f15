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
    } hasFurtherAccess: { directory throws(SystemError) in
        // With an ACL, the group's bits are the most that any of its entries grants.
        guard let status = try FileSystem.statusIfExists(directory), status.mode & 0o010 != 0 else { return false }
        return try FileSystem.hasAccessControlList(directory) || SystemAccount.serverGroups.contains(status.group)
    }
}
