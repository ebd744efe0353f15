// `covey upgrade`, `covey release rollback` and `covey release finalize`. `UpgradeProcedure`, `RollbackProcedure` and `UpgradeFinalization`
// do the work.

import Advice
import AgentProtocol
import CLI
import IO
import Inventory
import Linux
import Operations
import Rules

extension Subcommand {
    static let upgrade = Subcommand.onCluster(
        Command(
            "upgrade", CommonOptions.inventory,
            "upgrade members, spares and agents, one by one",
            description: """
                The new release is spec.server.artifact if that is set, the hosts' package if they have one, and otherwise this binary.
                First the binary is installed on every host and must accept the current configuration. Then one follower is upgraded
                as a canary: its latency, error rate and data are compared with the other members'. The rest follow, the leader last.
                A member that crashes twice, whose data differs, or that is 50% slower for five minutes is rolled back, and the
                upgrade stops. Then the agents are replaced, unless a package manager owns them.
                Exit codes: 0 done, 1 failed and rolled back, 3 refused and nothing changed, 4 stopped midway, 5 locked by another
                operation.
                """,
            options: CommonOptions.standard + CommonOptions.overrides + [
                Option("binary", .text, "The covey binary to upgrade to."),
                Option("canary", .duration, default: "10m0s", "How long to observe the first upgraded member."),
                Option("soak", .duration, default: "30s", "How long to observe each of the other members."),
                CommonOptions.yes,
            ])
    ) { command, session throws(OperationError) in
        let canary = command.values.duration("canary") / GoDuration.second
        let view = await session.reader.observe(.full)
        let binary = try await session.binaryToUpgradeTo(named: command.values.isSet("binary") ? command.text("binary") : nil, view)
        try await session.coordinator.run(UpgradeProcedure(to: binary, canary: canary, try command.overrides()), view: view)
        return 0
    }

    static let rollback = Subcommand.onCluster(
        Command(
            "rollback", CommonOptions.inventory, "return members, spares and agents to the release before `covey upgrade`",
            description:
                "Possible until `covey release finalize`. New members and restores then get that release, too.",
            options: CommonOptions.standard + [CommonOptions.soak, CommonOptions.yes])
    ) { command, session throws(OperationError) in
        try await session.coordinator.run(RollbackProcedure(planningWith: session.coordinator))
        if session.inventory.artifact.file != nil {
            session.console.log(
                "\(command.file.path) still specifies the release that was rolled back: only \(Remedy.upgrade) would install it again")
        }
        return 0
    }

    static let finalize = Subcommand.onCluster(
        Command(
            "finalize", CommonOptions.inventory,
            "make an upgrade permanent: disable rollback, and let members write the newest storage format",
            description: "First shows what will change. Afterwards, an older release can only start from a backup or join as a new member.",
            options: CommonOptions.standard + [Option("dry-run", .bool, "Only show what would be done.")])
    ) { command, session throws(OperationError) in
        let view = await session.reader.observe(.full)
        let ledger = try session.membership(view)
        let members = ledger.members
        let binaries = Set(members.compactMap { view.agents[$0.name]?.runningRelease })
        if let member = members.first(where: { view.members[$0.name]?.isHealthy != true }) {
            throw OperationError(.refused, text: "all members must be healthy, but \(member.name) is not. See: \(Remedy.show(.status))")
        }
        guard binaries.count == 1 else {
            throw OperationError(
                .refused,
                text: "all members must run the same release, but they run "
                    + "\(binaries.sorted().joined(separator: ", ")). See: \(Remedy.show(.status))")
        }
        if let release = view.settledRelease, view.rollbackTarget?.directoryName == release {
            throw OperationError(.refused, text: "not all members run the cluster's release, \(release). See: \(Remedy.show(.status))")
        }
        var formats: [String: StorageFormat] = [:]
        for member in members { formats[member.name] = await session.agents.storageFormat(of: member.name) }
        let newest = formats.count == members.count ? formats.values.map(\.newest).min() : nil
        let former = Set(try await session.agents.previousReleases(members.map(\.name)).values)
            .union([view.record?.previousRelease?.directoryName].compactMap(\.self))
        var list = TableOutput(["WHAT", "NOW", "THEN"])
        for host in members {
            guard let format = formats[host.name], let newest, format.current != newest else { continue }
            list.add(["storage format of \(host.name)", "\(format.current)", "\(newest)"], nil)
        }
        if !former.isEmpty { list.add(["rollback target", former.sorted().joined(separator: ", "), "nothing"], nil) }
        if newest == nil {
            let silent = members.map(\.name).filter { formats[$0] == nil }.joined(separator: ", ")
            TerminalOutput.data(
                "The storage format stays as it is, because \(silent) did not report one. Members that run etcd never do.\n")
        }
        guard !list.isEmpty else {
            let format = newest == nil ? "" : "the data is in the newest format, and "
            TerminalOutput.data("Nothing to finalize: \(format)there is no rollback target.\n")
            return 0
        }
        TerminalOutput.data(list.text)
        if !command.values.bool("dry-run") { try await session.coordinator.run(UpgradeFinalization()) }
        return 0
    }
}

extension OperatorSession {
    /// Nil if the inventory or the hosts' packages decide.
    fileprivate func binaryToUpgradeTo(named path: String?, _ view: ClusterView) async throws(OperationError) -> LocalRelease? {
        guard inventory.artifact.file == nil, inventory.engine == .covey else {
            if path == nil { return nil }
            throw OperationError(.usage, text: "--binary cannot be used, because spec.server in \(coordinator.file) names the binary")
        }
        let release: LocalRelease
        do { release = try ReleaseArtifact(path ?? FileSystem.linkTarget("/proc/self/exe")).release } catch {
            throw OperationError(.refused, text: "ARTIFACT: \(path ?? "this binary"): \(error)")
        }
        if path != nil { return release }

        let own = release.manifest
        let hosts = try await membership(view).voters.map(\.name).filter { view.agents[$0] != nil }.concurrently {
            try await agents.describe($0, binary: nil, runtime).facts
        }
        let current = view.record?.release ?? view.releaseOfMostVoters
        let known = [own.sha256, view.record?.previousRelease?.sha256]
        // Configuration management may have installed a new binary on all hosts.
        let areHostsAhead = own == current && hosts.allSatisfy { $0.supervisor == "systemd" && !known.contains($0.binaryDigest) }
        guard hosts.allSatisfy(\.isUnpackaged), !areHostsAhead else {
            let inUse =
                try membership(view).members.map { view.agents[$0.name]?.activeRelease } + [own.directoryName, current?.directoryName]
            let givenUp = view.record?.openOperation == nil ? view.record?.triedReleases.filter { !inUse.contains($0) } ?? [] : []
            if let name = givenUp.first(where: { name in hosts.contains { name.hasSuffix("-" + $0.binaryDigest.prefix(12)) } }) {
                throw OperationError(
                    .refused,
                    text: "the hosts' package is \(name), a release that was rolled back or replaced. Install a newer package on each "
                        + "host. To return to that release, name its binary: \(Remedy.upgradeToBinary)")
            }
            for host in hosts {
                var packaged = own
                packaged.version = host.version.reported
                try refuseDowngrade(from: current, to: packaged, called: "the package on \(host.host.reported)")
            }
            if hosts.contains(where: { $0.binaryDigest != own.sha256 }) {
                console.log(
                    "! using the hosts' packages, which differ from this binary (\(own.directoryName)). To get it, install its package")
            }
            return nil
        }
        try refuseDowngrade(from: current, to: own, called: "this binary")
        console.log("upgrading to this binary, \(own.directoryName)")
        return release
    }

    private func refuseDowngrade(from current: ArtifactManifest?, to new: ArtifactManifest, called name: String) throws(OperationError) {
        guard let current, new.isOlder(than: current) else { return }
        throw OperationError(
            .refused, text: "\(name) is \(new.version), but the cluster runs \(current.version). To downgrade: \(Remedy.upgradeToBinary)")
    }
}
