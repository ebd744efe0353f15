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
            serverAccount: geteuid() == 0 && usesSystemd ? ServerAccount { SystemAccount.server } : nil
        ) { try IssuerSettings.issuer($0) }
    }
}
