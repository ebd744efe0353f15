// `covey agent install` and `uninstall`, for hosts without a package. The binary contains everything that a package would install, and uses
// the same paths unless /usr is read-only, so a package can take over later.

import Advice
import Glibc
import Host
import IO
import Inventory
import Linux
import Systemd
import Telemetry

enum HostInstallation {
    private typealias Refusal = JoinCommand.Refusal

    private static let packageMarker = AgentPaths(root: "").packageMarker

    /// journald reads catalogs only below /usr.
    private static func supportFiles(_ layout: InstallationLayout) -> [RenderedFile] {
        let catalog = RenderedFile(path: "/usr/lib/systemd/catalog/covey.catalog", text: JournalMessage.catalog)
        return layout.files + [needrestartException] + (layout == .system ? [catalog] : [])
    }

    /// The same as the Debian package's, so that dpkg takes it over without asking. needrestart may be installed later.
    private static let needrestartException = RenderedFile(path: "/etc/needrestart/conf.d/covey.conf", text: needrestartSettings)
    private static let needrestartSettings = #"""
        # After an upgrade of a library, needrestart restarts every service that uses the old one, on all hosts at once.
        # Members may only be restarted one after the other: `covey doctor` reports when this is needed, and `covey restart` does it.
        $nrconf{override_rc}->{qr(^covey-server\@)} = 0;

        """#

    private static func chooseLayout() throws -> InstallationLayout {
        let mount = try MountTable(reading: "/proc/self/mountinfo").mount(of: InstallationLayout.system.binaryDirectory)
        return mount?.options.contains("ro") == true ? .local : .current
    }

    static func reporting(_ command: String, _ body: () throws -> Void) -> Int32 {
        do {
            guard geteuid() == 0 else { throw Refusal(description: "this needs root; run it with sudo") }
            guard SystemdDBusClient.isPresent else { throw Refusal(description: "this host does not run systemd") }
            FileSystem.distrustOtherUsers()
            umask(0o022)
            try body()
            return 0
        } catch {
            TerminalOutput.problem("\(error)", of: command)
            return error is Refusal ? 3 : 1
        }
    }

    /// Prints the files that it writes. The binary comes last, so a host that has it has everything.
    static func install(isDryRun: Bool) throws {
        guard try !FileSystem.entryExists(packageMarker) else {
            throw Refusal(description: "a package has installed Covey on this host; upgrade or reinstall it with the package manager")
        }
        let content = try FileSystem.read(FileSystem.linkTarget("/proc/self/exe"), bytesMax: 1 << 30)
        let layout = try chooseLayout()
        let binary = layout.binary
        let isFirst = try !FileSystem.exists(binary)
        let files = try supportFiles(layout).filter { try FileSystem.readIfExists($0.path) != Array($0.text.utf8) }
        let hasBinary = try !isFirst && FileSystem.read(binary, bytesMax: 1 << 30) == content
        guard !files.isEmpty || !hasBinary else { return TerminalOutput.data("Nothing to do.\n") }
        TerminalOutput.data((files.map(\.path) + (hasBinary ? [] : [binary])).map { $0 + "\n" }.joined())
        if isDryRun { return }
        do {
            for file in files {
                try FileSystem.makeDirectories(FileSystem.parent(of: file.path), mode: 0o755)
                try FileSystem.write(Array(file.text.utf8), to: file.path, mode: 0o644)
            }
            try run("systemd-sysusers", "covey.conf")
            try run("systemd-tmpfiles", "--create", "covey.conf")
            try reloadSystemd()
            try FileSystem.makeDirectories(layout.binaryDirectory, mode: 0o755)
            // Files get the SELinux label of their directory, and this sets it according to the policy.
            if layout == .local { try run("systemd-tmpfiles", "--create", "-", input: "z \(layout.binaryDirectory) 0755 root root -\n") }
            if !hasBinary { try FileSystem.write(content, to: binary, mode: 0o755) }
        } catch {
            if isFirst { for file in files { FileSystem.removeBestEffort(file.path) } }
            throw error
        }
        // An agent may run from the other layout.
        if isFirst, layout == .system { return }
        try run("systemctl", "try-restart", "covey-agent.service", "covey-agent@*.service")
        try run("systemctl", "try-restart", "--no-block", "covey-backup@*.service")
    }

    /// Also for a host that has the package.
    static func restoreMissingParts() throws {
        try InstalledUnits.restoreMissing()
        if SystemAccount.server == nil { try run("systemd-sysusers", "covey.conf") }
    }

    /// The binary and the units stay while another cluster needs them.
    static func uninstall(_ instance: AgentInstance, uid: String, abandonsMember: Bool) throws {
        let paths = AgentPaths(root: "", instance: instance)
        let others = try OtherClusters(than: paths, on: LinuxDisk()).agents.map(\.host.cluster)
        let host = try EnrolledHost(paths)
        let isManaged = try host?.storedRecord() != nil
        for name in try FileSystem.namesIfExists(in: "/etc/covey") where !isManaged || name != host?.machine.cluster {
            guard !others.contains(name), try FileSystem.isDirectory("/etc/covey/\(name)"),
                try FileSystem.entryExists("/etc/covey/\(name)/server.yaml")
            else {
                continue
            }
            throw Refusal(
                description: "/etc/covey/\(name)/server.yaml configures a server that no agent manages, and that may need the binary and "
                    + "the units. Nothing was changed. Check the host's address, or stop that server and remove the file")
        }
        if let own = host?.machine.host, !uid.isEmpty, uid != own.uid {
            throw Refusal(description: "this host belongs to another cluster, \(own.cluster) (\(own.uid)). Nothing was changed")
        }
        // Without a record or a server's configuration, any data here is not Covey's, and is left alone.
        if let host, isManaged, !abandonsMember {
            try host.checkHasNoMember(
                to: "be uninstalled",
                otherwise: ". If the host was down when its member was removed or the cluster was decommissioned, run on it: "
                    + "sudo \(Remedy.onAgent(.abandonMember, instance: instance.arguments))")
        }
        let member = abandonsMember ? try host?.machine.unit().mainProcess : nil
        if others.isEmpty, let process = try runningServer(except: member) {
            throw Refusal(
                description:
                    "process \(process) is a server that runs from \(InstallationLayout.current.binary). Nothing was changed. "
                    + "Check the host's address"
            )
        }
        if let host {
            let cluster = host.machine.cluster
            // The agent stops first, because it would start the others again.
            try run("systemctl", "disable", "--now", instance.unit + ".service")
            try run("systemctl", "stop", "covey-health@\(cluster).timer", "covey-backup@\(cluster).service")
            if abandonsMember {
                try run("systemctl", "stop", "covey-server@\(cluster).service")
                try FileSystem.remove("/etc/systemd/system/multi-user.target.wants/covey-server@\(cluster).service")
            }
            let units = "/etc/systemd/system"
            let generated = [
                "\(units)/multi-user.target.wants/covey-backup@\(cluster).service",
                "\(units)/covey-server@\(cluster).service", "\(units)/timers.target.wants/covey-health@\(cluster).timer",
                "/etc/tmpfiles.d/covey-\(cluster).conf", paths[cluster].configuration,
                "\(InstallationLayout.releases)/versions\(instance.suffix)",
            ]
            let dropIns = try FileSystem.names(in: units).filter { $0.hasPrefix("covey-") && $0.hasSuffix("@\(cluster).service.d") }
            // A member that has been migrated no longer names its former unit.
            for name in try FileSystem.names(in: units) where name.hasSuffix(".service.d") && others.isEmpty {
                try FileSystem.remove("\(units)/\(name)/\(DataMounts.adoptedDropInName)")
            }
            try host.moveStateAside()
            // The identity goes last, so that an interrupted run can be repeated.
            for path in generated + dropIns.map({ "\(units)/\($0)" }) + [paths.identity] where try FileSystem.entryExists(path) {
                try FileSystem.removeTree(path)
            }
        }
        guard others.isEmpty else {
            try reloadSystemd()
            return TerminalOutput.data("unenrolled; Covey stays installed for \(others.joined(separator: ", "))\n")
        }
        try FileSystem.remove(MemoryProtection.path)
        bestEffort { try FileSystem.removeEmptyDirectory(FileSystem.parent(of: MemoryProtection.path)) }
        let (isPackaged, ansibleCopy) = (try FileSystem.entryExists(packageMarker), "/usr/local/lib/covey/covey")
        if !isPackaged {
            let layout = InstallationLayout.current
            for path in supportFiles(layout).map(\.path) + [ansibleCopy, layout.binary] where try FileSystem.entryExists(path) {
                try FileSystem.remove(path)
            }
            // They stay if they are mount points, or have other files.
            for path in [InstallationLayout.local.binaryDirectory, InstallationLayout.releases, InstallationLayout.programs] {
                bestEffort { try FileSystem.removeEmptyDirectory(path) }
            }
        }
        try reloadSystemd()
        TerminalOutput.data(isPackaged ? "unenrolled; remove the package covey with the package manager\n" : "uninstalled\n")
    }

    /// The ID of a process that runs the installed binary as a server, under whichever unit.
    private static func runningServer(except member: Int32?) throws -> String? {
        try FileSystem.names(in: "/proc").first { name in
            guard let process = Int32(name), process != member else { return false }
            let words = CurrentProcess.text("/proc/\(name)/cmdline").split(separator: "\0")
            guard words.dropFirst().first == "server" || words.first?.hasSuffix("etcd") == true else { return false }
            return CurrentProcess.text("/proc/\(name)/maps").split(whereSeparator: \.isWhitespace).contains(
                InstallationLayout.current.binary[...])
        }
    }

    private static func reloadSystemd() throws {
        try run("journalctl", "--update-catalog")
        try run("systemctl", "daemon-reload")
    }

    private static func run(_ words: String..., input: String = "") throws {
        let outcome = try PipedProcess.run(words, input: Array(input.utf8)).outcome
        guard outcome == .exited(0) else { throw Refusal(description: "\(words.joined(separator: " ")) failed: \(outcome)") }
    }
}
