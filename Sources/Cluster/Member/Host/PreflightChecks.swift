// Checks whether this host can run a member. Each check has its evidence and its advice.

import Advice
import AgentProtocol
import CLI
import Compatibility
import Formats
import Glibc
import IO
import Inventory
import Linux
import Rules

package struct PreflightChecks {
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    /// The directory for the `DiskSpeedTest` that the request asks for. Nothing below a missing mount is written to.
    package func directoryToMeasure(_ request: AgentPB.DescribeRequest) throws(AgentError) -> String? {
        guard request.measureDisk, !request.cluster.isEmpty, try mountProblem(request) == nil else { return nil }
        return parentOfData(request)
    }

    package func describe(_ request: AgentPB.DescribeRequest, diskSpeed: DiskSpeedTest.Outcome? = nil) throws(AgentError)
        -> AgentPB.DescribeResponse
    {
        var response = AgentPB.DescribeResponse(
            host: machine.name, version: ReleaseVersion.covey, machineId: firstLine("/etc/machine-id"), kernel: kernel,
            supervisor: machine.backend.name, wallClock: Int64(clamping: machine.runtime.wall))
        if !request.binary.isEmpty {
            // A start is tried for a new member, which runs under Covey's own unit.
            response.engineVersion = engineVersion(try (request.triesStart ? nil : adoptedBinary()) ?? request.binary)
        }
        response.binaryDigest = machine.packageDigest
        response.isUnpackaged = try !machine.perform { try machine.disk.entryExists(machine.paths.packageMarker) }
        response.isAgentOutdated = bestEffort { try machine.disk.linkTarget("/proc/self/exe") }?.hasSuffix(" (deleted)") == true
        response.isClockSynchronized = isClockSynchronized
        guard !request.cluster.isEmpty else { return response }
        let parent = parentOfData(request)
        var checks = [clock, swap]
        if machine.host.listenAddress != nil {
            checks.append(check("peers.source", .warn, "it is behind NAT, so its member cannot tell a peer from a clone of its machine"))
        }
        let data = dataDirectory(request)
        if let problem = try mountProblem(request) {
            response.checks = checks + [check(HealthProblem.missingMount.rawValue, .fail, problem)]
            return response
        }
        checks += [diskSpace(parent), fileSystem(parent)]
        if let record = try machine.record(), record.membership != nil {
            let foreign = MemberData(machine).ownershipProblem(record)
            checks.append(
                check("data.owner", foreign == nil ? .pass : .fail, foreign ?? "no data of another member", "see \(Remedy.show(.status))"))
            if record.membership?.member(named: machine.name) == nil, try machine.unit().mainProcess == 0 {
                checks += ports(request)
            }
        } else {
            let isInUse = isInUse(data)
            checks.append(emptyDataCheck(data, isInUse: isInUse))
            // A member that runs has them.
            if !isInUse { checks += ports(request) }
        }
        if let diskSpeed {
            let outcome = try readOnlyMount(parent) ?? diskSpeed
            response.syncTime = outcome.syncTime
            checks.append(outcome.check)
        }
        // The check `disk.space` reports an error.
        if let space = machine.disk.space(at: parent) { (response.diskFree, response.diskSize) = (space.freeBytes, space.sizeBytes) }
        if machine.backend.name == "systemd" {
            let directories = [data] + [machine.paths.separateLog(machine.inventory)].compactMap(\.self)
            checks += [units] + linkedStateDirectory() + closedDirectories(above: directories) + directories.flatMap(hiddenTarget)
        }
        checks.append(executableMountCheck())
        if machine.inventory?.engine == .covey, let warning = try PackageDirectory(machine, data: data)?.purgeWarning() {
            checks.append(warning)
        }
        if let inventory = machine.inventory, inventory.adoptedUnit(of: machine.name) == nil,
            let problem = try MemberFiles.problem(withParentOfLog: inventory, machine)
        {
            checks.append(check("data.log", request.triesStart ? .fail : .warn, problem))
        }
        // The other checks name their causes more precisely. A slow disk does not prevent a start.
        if request.triesStart, !checks.contains(where: { $0.verdict == .fail && $0.name != "disk.fdatasync" }) {
            checks += try trialStart()
        }
        if !request.binary.isEmpty {
            let version = response.engineVersion
            checks.append(
                check(
                    "engine.binary", version.isEmpty ? .fail : .pass,
                    "\(request.binary): \(version.isEmpty ? "no working \(EtcdUpgradeCheck.known)" : version)",
                    "apt install etcd-server, or set spec.server.binary to another binary"))
        }
        response.checks = checks
        return response
    }

    private func check(
        _ name: String, _ verdict: AgentPB.Check.Verdict, _ evidence: String, _ remedy: String = ""
    ) -> AgentPB.Check {
        AgentPB.Check(name: name, verdict: verdict, evidence: evidence, remedy: verdict == .pass ? "" : remedy)
    }

    /// A member that started before a library was upgraded still uses the old one.
    package func libraries(_ replaced: Int) -> AgentPB.Check {
        let evidence = "the member still uses \(replaced) shared libraries that have since been replaced on disk"
        return check(
            "member.libraries", replaced == 0 ? .pass : .warn, replaced == 0 ? "up to date" : evidence,
            Remedy.restart(host: machine.name).description)
    }

    private func dataDirectory(_ request: AgentPB.DescribeRequest) -> String {
        machine.paths.root + (request.dataDirectory.isEmpty ? "/var/lib/covey/\(machine.cluster)" : request.dataDirectory)
    }

    private func mountProblem(_ request: AgentPB.DescribeRequest) throws(AgentError) -> String? {
        try machine.perform { try DataMounts(machine).problem(machine.inventory, data: dataDirectory(request)) }
    }

    /// The agent's sandbox keeps a writable copy of a bind mount that is made read-only, but the server's will not.
    private func readOnlyMount(_ directory: String) throws(AgentError) -> DiskSpeedTest.Outcome? {
        guard machine.backend.name == "systemd" else { return nil }
        let mount = try machine.perform {
            MountTable(parsing: try machine.disk.textOrEmpty(machine.paths.root + MountTable.ofHost))
                .mount(of: try DataMounts(machine).resolved(directory))
        }
        return mount?.options.contains("ro") == true ? .readOnly(directory) : nil
    }

    /// The nearest existing directory above the data.
    private func parentOfData(_ request: AgentPB.DescribeRequest) -> String {
        var path = dataDirectory(request)
        while !machine.disk.mayExist(path), let slash = path.lastIndex(of: "/"), slash > path.startIndex {
            path = String(path[..<slash])
        }
        return path
    }

    private var isClockSynchronized: Bool { machine.runtime.isClockSynchronized }

    private var clock: AgentPB.Check {
        check(
            "clock.synchronized", isClockSynchronized ? .pass : .warn,
            isClockSynchronized ? "synchronized" : "clock is not NTP-synchronized",
            "run an NTP service (systemd-timesyncd, chrony)")
    }

    private var swap: AgentPB.Check {
        let devices = lines("/proc/swaps").dropFirst().count
        return check(
            "os.swap", devices == 0 ? .pass : .warn, "\(devices) swap devices",
            "swapping slows members down; disable swap")
    }

    private func diskSpace(_ path: String) -> AgentPB.Check {
        let free: UInt64
        do throws(SystemError) {
            let volume = try machine.disk.volume(of: path)
            if volume.lacksInodes { return check("disk.space", .fail, "only \(volume.freeInodes ?? 0) inodes free in \(path); see df -i") }
            free = volume.freeBytes
        } catch { return check("disk.space", .fail, "\(error)") }
        let text = "\(ByteSizeFormatter.format(free)) free in \(path)"
        return check(
            "disk.space", free < 256 << 20 ? .fail : free < DiskCapacity.freeBytesWarning ? .warn : .pass, text,
            "free some space or use another disk")
    }

    private func fileSystem(_ path: String) -> AgentPB.Check {
        let kind: UInt32
        do throws(SystemError) { kind = try machine.disk.volumeType(of: path) } catch { return check("disk.filesystem", .fail, "\(error)") }
        let names: [UInt32: String] = [
            0x6969: "nfs", 0x0102_1994: "tmpfs", 0x794c_7630: "overlay", 0x5346_544e: "ntfs",
        ]
        guard let name = names[kind] else {
            return check("disk.filesystem", .pass, "type 0x\(String(kind, radix: 16))")
        }
        // NFS does not keep its promises about durability; the others are only for experiments.
        return check(
            "disk.filesystem", name == "nfs" ? .fail : .warn, name, "use a local file system for the data: ext4 or xfs")
    }

    /// The data directory is given to the server's user and closed to others, so it must not be shared.
    private func foreignFilesCheck(_ path: String) -> AgentPB.Check {
        let names: [String]
        do throws(SystemError) { names = try machine.disk.namesIfExists(in: path) } catch { return check("data.empty", .fail, "\(error)") }
        guard let foreign = names.first(where: { name in !["lost+found", "quarantine", "member.", "."].contains(where: name.hasPrefix) })
        else { return check("data.empty", .pass, path) }
        return check(
            "data.empty", .fail, "\(path) contains other files, such as \(foreign)", "set spec.storage.dataDir to a directory of its own")
    }

    /// The advice never touches data that a server is using.
    private func emptyDataCheck(_ path: String, isInUse: Bool) -> AgentPB.Check {
        do {
            if let conflict = try OtherClusters(than: machine.paths.agent, on: machine.disk).conflict(directories: [
                String(machine.displayPath(path))
            ]) {
                return check("data.empty", .fail, conflict, "set spec.storage.dataDir to a directory of its own")
            }
        } catch { return check("data.empty", .fail, "\(error)") }
        guard machine.disk.mayExist(path + "/member") else { return foreignFilesCheck(path) }
        let owner: String
        do throws(SystemError) {
            owner = try WALMemberIdentity(log: path + "/member/wal", on: machine.disk).map { "the data of \($0)" } ?? "data"
        } catch {
            return check("data.empty", .fail, "\(error)")
        }
        if isInUse {
            return check(
                "data.empty", .fail, "a running member uses \(owner) in \(path), but the agent has no record of it",
                "do not touch the data; \(Remedy.apply) restores the record from the other hosts")
        }
        return check(
            "data.empty", .fail, "\(path) contains \(owner), but the agent has no record of it",
            "if an etcd uses it: \(Remedy.adopt); if it is this cluster's, \(Remedy.apply) adds the record; if it is not needed: "
                + "mv \(path) \(path).old")
    }

    /// Judged by the lock that each server holds on its directory, or by the supervisor, because etcd uses a different
    /// lock.
    private func isInUse(_ path: String) -> Bool {
        if machine.fileErrors.reporting(else: true, { try machine.unit().mainProcess > 0 }) { return true }
        // A lock that cannot be tested may be held.
        do throws(SystemError) { return try machine.disk.isLocked(path + "/member/lock") } catch {
            return error.code != ENOENT && error.code != ENOTDIR
        }
    }

    private func ports(_ request: AgentPB.DescribeRequest) -> [AgentPB.Check] {
        var checks: [AgentPB.Check] = []
        for (index, number) in request.ports.enumerated() {
            let check = port(Int(clamping: number), request.portAddresses.dropFirst(index).first ?? request.address)
            if !checks.contains(check) { checks.append(check) }
        }
        return checks
    }

    private func port(_ port: Int, _ address: String) -> AgentPB.Check {
        do {
            if let conflict = try OtherClusters(than: machine.paths.agent, on: machine.disk).conflict(port: port) {
                return check("port.\(port)", .fail, "\(address): \(conflict)", "choose another port in spec.network")
            }
        } catch { return check("port.\(port)", .fail, "\(address): \(error)") }
        do throws(SystemError) {
            try machine.environment.network.checkCanListen(address, port)
            return check("port.\(port)", .pass, "free on \(address)")
        } catch {
            guard error.code != EADDRNOTAVAIL else { return check("listen.address", .fail, "\(address) is not an address of this host") }
            return check("port.\(port)", .fail, "\(address): \(error.reason)", "another process is using the port; find it with: ss -ltnp")
        }
    }

    private func executableMountCheck() -> AgentPB.Check {
        var path = machine.paths.versions
        while !machine.disk.mayExist(path), let slash = path.lastIndex(of: "/"), slash > path.startIndex { path = String(path[..<slash]) }
        let isRefused: Bool
        do throws(SystemError) { isRefused = try machine.disk.volume(of: path).isMountedNoexec } catch {
            return check("releases.exec", .fail, "\(error)")
        }
        return check(
            "releases.exec", isRefused ? .fail : .pass, isRefused ? "\(path) is on a file system mounted noexec" : path)
    }

    /// systemd does not start a unit whose StateDirectory is a symbolic link.
    private func linkedStateDirectory() -> [AgentPB.Check] {
        let path = machine.paths.root + "/var/lib/covey/\(machine.cluster)"
        do throws(SystemError) {
            let target = try machine.disk.linkTarget(path)
            guard !target.isEmpty else { return [] }
            return [check("data.link", .fail, "\(path) is a symbolic link to \(target), with which systemd does not start the server")]
        } catch {
            return [check("data.link", .fail, "\(error)")]
        }
    }

    /// The agent opens only Covey's own directory, and takes over that of etcd's package. Others may hold other things.
    private func closedDirectories(above directories: [String]) -> [AgentPB.Check] {
        // An etcd that runs under its own unit has another user.
        let isCoveys = machine.knownRecord?.activeMembership != nil && machine.inventory?.adoptedUnit(of: machine.name) == nil
        guard machine.serverOwner != nil, isCoveys || !isInUse(directories[0]) else { return [] }
        if case let shared = machine.paths.root + "/var/lib/covey", directories.contains(shared) {
            let advice = "use a directory in it, such as the default, \(shared)/\(machine.cluster)"
            return [check("data.access", .fail, "\(shared) has other files of Covey, and stays root's: \(advice)")]
        }
        do {
            let package = try PackageDirectory(machine, data: directories[0]).flatMap { try $0.canBeGiven ? $0.path : nil }
            let opened = [machine.paths.root + "/var/lib/covey", package]
            let closed = try FilePermissionCheck(machine).closedDirectories(above: directories + [machine.paths.versions + "/release"])
            return closed.filter { !opened.contains($0) }.map {
                check("data.access", .fail, "the server's user may not enter \($0), which has its files")
            }
        } catch { return [check("data.access", .fail, "\(error)")] }
    }

    /// The inventory's validation cannot see where a link leads.
    private func hiddenTarget(of data: String) -> [AgentPB.Check] {
        do throws(SystemError) {
            let target = try DataMounts(machine).resolved(data)
            guard machine.paths.root.isEmpty, target != data, let reason = ServiceSandbox.obstacle(to: target, isWritten: true) else {
                return []
            }
            return [check("data.sandbox", .fail, "\(data) leads to \(target), but \(reason)")]
        } catch { return [check("data.sandbox", .fail, "\(error)")] }
    }

    private func trialStart() throws(AgentError) -> [AgentPB.Check] {
        guard machine.inventory?.adoptedUnit(of: machine.name) == nil, try machine.unit().mainProcess == 0 else { return [] }
        do throws(SupervisorError) { try machine.backend.tryStart(machine.cluster) } catch {
            return [check("unit.start", .fail, "a trial start of the server's unit has failed: \(error)")]
        }
        return []
    }

    private var units: AgentPB.Check {
        do throws(SupervisorError) {
            _ = try machine.backend.state("preflight")
            return check("systemd.bus", .pass, "reachable")
        } catch {
            return check("systemd.bus", .fail, error.description, "the agent must reach systemd over the system bus")
        }
    }

    private var kernel: String { firstLine("/proc/sys/kernel/osrelease") }

    private func lines(_ path: String) -> [Substring] {
        // These files are informational, and may not exist.
        guard let bytes = bestEffort({ try machine.disk.read(path) }) else { return [] }
        return String(decoding: bytes, as: UTF8.self).split(separator: "\n").map { $0 }
    }

    private func firstLine(_ path: String) -> String { lines(path).first.map(String.init) ?? "" }

    package func checkEngine(_ binary: String) throws(AgentError) {
        guard engineVersion(binary).isEmpty else { return }
        throw AgentError(
            .refused,
            "\(binary) on \(machine.name) is not a working \(EtcdUpgradeCheck.known); install it (apt install etcd-server), or set "
                + "spec.server.binary to another binary")
    }

    /// The etcd that an adopted member's own unit starts, directly or through a shell. It need not be the inventory's: an upgrade may have
    /// edited the unit, or moved a link.
    private func adoptedBinary() throws(AgentError) -> String? {
        guard let unit = machine.inventory?.hosts.first(where: { $0.name == machine.name })?.unit else { return nil }
        let binary = try machine.perform {
            let words = try machine.environment.programs.commandLine(of: unit).flatMap { $0.split { " \"';".contains($0) } }
            return try words.map(String.init).filter { $0.hasPrefix("/") && $0.hasSuffix("/etcd") }.first {
                try machine.disk.statusIfExists($0).map { $0.isRegularFile && $0.mode & 0o100 != 0 } == true
            }
        }
        guard let binary, try machine.perform({ try DataMounts(machine).resolved(binary) }).hasSuffix("/covey") else { return binary }
        throw AgentError(.refused, "\(unit) on \(machine.name) starts Covey's server, \(binary). Let its ExecStart= name etcd again")
    }

    /// For example `3.5.1`; empty when the binary does not run or is not an etcd of these versions.
    func engineVersion(_ binary: String) -> String {
        EtcdUpgradeCheck.version(fromVersionLine: machine.environment.programs.firstLine(binary) ?? "")
    }
}
