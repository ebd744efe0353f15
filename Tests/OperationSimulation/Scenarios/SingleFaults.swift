// One seed: a cluster that ages through a few episodes. Each has one fault, at rest or in the middle of a command. The operator then runs
// the first remedy that is printed, each time, and must reach a healthy cluster within five commands.

import Advice
import AgentProtocol
import IO
import Inventory
import Operations
import Protobuf
import Rules

final class SingleFaults: @unchecked Sendable {
    private static let commandsMax = 5

    private let world: World
    private let user: Operator
    private var releases = 2
    private var isLaptopBusy = false

    init(_ world: World) {
        var layout = Layout()
        layout.voters = world.dice.pick([3, 3, 3, 3, 3, 5, 1])!
        (layout.hasSeparateLog, layout.hasBackups) = (world.dice.oneIn(3), world.dice.oneIn(3))
        switch world.dice.below(8) {
        case 0: layout.isAdopted = true
        case 1: layout.operatorIssues = true
        case 2: layout.hasExternalPeerCA = true
        case 3: layout.usesArtifacts = true
        default: layout.hasAuthentication = world.dice.oneIn(2)
        }
        self.world = world
        user = Operator(world: world, machine: Workstation(.operator(""), world.build(layout)))
    }

    private var voters: [SimulatedHost] { user.machine.inventory.voters.map { world.host($0.name) } }
    private var spares: [String] {
        user.machine.inventory.hosts.filter { $0.role == .spare && !world.host($0.name).isDestroyed }.map(\.name)
    }

    func run() async {
        await world.scheduler.sleep(.seconds(1))
        await episode(world.layout.isAdopted ? .remedy(.adopt) : .remedy(.apply), hasFault: world.dice.oneIn(3), isRepeated: true)
        let (firstFile, fixed) = (user.machine.file, world.dice.below(3))
        for index in 0..<3 where !world.hasEnded {
            if index == fixed || world.dice.oneIn(8) {
                await strikeAtRest(choosing: index == fixed ? world.rotating : { self.world.dice.below($0) })
            } else {
                for command in await prepareCommands() where !world.hasEnded { await episode(command, hasFault: !world.dice.oneIn(5)) }
            }
        }
        if voters.count > 2, world.rotating(among: 16) == 5 { await episode(.reboot(voters[0].name), hasFault: false) }
        if !world.layout.isAdopted, world.backup != nil, world.rotating(among: 16) == 9 { await abandonRestore() }
        await makeMistakes(with: firstFile)
        if world.dice.oneIn(3) { await takeOverFromSuspendedLaptop() }
        if voters.count > 1, world.dice.oneIn(6) { await restartDamagedMember() }
        if world.dice.oneIn(8) {
            await expectSuccess(of: .remedy(.decommission))
        } else if world.dice.oneIn(8) {
            await abandonDecommission()
        } else if voters.count > 2, !world.hasEnded {
            await Leftovers(user).run()
        }
    }

    /// A colleague with an old checkout and a bad network can neither change the cluster nor misjudge it, nor ignore a pause.
    private func makeMistakes(with old: InventoryDocument) async {
        let colleague = Operator(world: world, machine: Workstation(.operator(""), old))
        let inEffect = await user.status().view.record?.inventory.inventory.digest
        await colleague.run(.remedy(.apply))
        if colleague.machine.record?.inventory.inventory.digest != inEffect { world.violation("an outdated inventory was applied") }
        colleague.machine.file = user.machine.file
        colleague.machine.record = user.machine.record
        colleague.machine.cutOff = Set(world.hosts.map(\.name)).subtracting(voters.prefix(world.dice.below(2)).map(\.name))
        await colleague.status()
        colleague.machine.cutOff = []
        await expectSuccess(of: .remedy(.pause))
        let error = await colleague.run(.remedy(.renewCertificates(host: nil))).map(OperationError.init)
        if error?.kind != .locked { world.violation("a pause did not block an operation") }
        await expectSuccess(of: .remedy(.unpause))
    }

    // MARK: Episodes

    private func expectSuccess(of command: Command) async {
        if let error = await user.run(command) { world.violation("\(command.name) failed without any fault: \(error)") }
    }

    /// `isRepeated` is for the command that creates the cluster: if nothing is printed after its failure, the operator runs it again.
    private func episode(_ command: Command, hasFault: Bool, isRepeated: Bool = false) async {
        let process = user.newProcess()
        let host = world.dice.oneIn(4) ? world.dice.pick(world.hosts)! : world.dice.pick(voters)!
        if hasFault, world.dice.oneIn(5) {
            process.callsUntilFault = 1 + world.dice.below(world.dice.pick([30, 150])!)
        } else if hasFault, !host.isDestroyed {
            let kind = world.dice.pick(FileFault.Kind.allCases)!
            host.fileFault = FileFault(
                kind: kind, countdown: world.dice.below(kind == .readError ? 4_000 : world.dice.pick([40, 100, 250])!))
        }
        let faults = world.faultCount
        world.injectsFaults = true
        let error = await user.run(command, in: process)
        (world.injectsFaults, host.fileFault) = (false, nil)

        let hadFault = world.faultCount > faults || process.hasCrashed
        if let error, !hadFault, !world.packagedReleaseIsBroken {
            return world.violation("\(command.name) failed without any fault: \(error)")
        }
        if world.packagedReleaseIsBroken { installPackage() }
        await followFirstRemedies(after: process.hasCrashed ? nil : error, else: isRepeated ? command : nil)
        // A command that was interrupted before it began has left its edit of the inventory unapplied.
        if hadFault { await removeDrift() }
    }

    private func strikeAtRest(choosing choose: (Int) -> Int) async {
        let (host, isAlone) = (world.dice.pick(voters)!, voters.count < 3)
        let paths = SimulatedHost.paths
        var faults: [(name: String, inject: () -> Void)] = [
            ("power loss", host.powerOff), ("agent stop", host.stopAgent), ("server stop", host.stopServer),
            ("full state disk", { host.storage.isStateDiskFull = true }),
            ("unreadable disks", { host.areDisksUnreadable = true }),
            ("clock set back", { host.clockOffset = -3_600 * 1_000_000_000 }),
            ("clock set ahead", { host.clockOffset = 25 * 86_400 * 1_000_000_000 }),
            ("lost state directory", host.loseStateDirectory),
            ("lost configuration file", { host.storage.destroy(paths.configuration + "/server.yaml") }),
            ("lost certificate", { host.storage.destroy(paths.tls + "/server.crt") }),
            ("lost data", host.loseData),
            ("lost agent key", { host.lose(paths.key, then: host.restartAgent) }),
            ("lost releases", { host.lose("/var/lib/covey/versions", then: host.stopServer) }),
            ("lost binary", host.loseBinary),
            ("damaged operation lock", host.damagePromise),
        ]
        // The last copy of a cluster comes back only from a backup, on hosts that the operator has to name.
        if !isAlone, !world.layout.isAdopted { faults += [("destruction", host.destroy), ("reinstallation", host.install)] }
        let fault = faults[choose(faults.count)]
        world.noteFault(fault.name, of: host)
        fault.inject()
        await followFirstRemedies(after: nil, else: nil)
        // Some faults do no harm at rest, and would be a second one in the next episode.
        (host.storage.isStateDiskFull, host.areDisksUnreadable, host.clockOffset) = (false, false, 0)
        await removeDrift()
    }

    private func removeDrift() async {
        if await !user.status().report.drift.isEmpty { await user.run(.remedy(.apply)) }
    }

    // MARK: Commands

    private func installPackage(isBroken: Bool = false) {
        releases += 1
        world.packagedRelease = Program.covey("0.\(releases).0", isBroken: isBroken)
        world.expectingSuccess("upgrading the package") {
            for host in world.hosts { try host.storage.put(world.packagedRelease, at: SimulatedHost.packagedBinary, mode: 0o755) }
        }
    }

    private func edit(_ change: (String) -> String) {
        world.expectingSuccess("editing the inventory") {
            let changed = try InventoryDocument(parsing: change(user.machine.file.text))
            let generation = changed.inventory.generation
            user.machine.file = try changed.withGeneration(generation == 0 ? 0 : generation + 1)
        }
    }

    private func prepareUpgrade() {
        guard world.layout.usesArtifacts else { return installPackage(isBroken: world.dice.oneIn(5)) }
        releases += 1
        let path = "/releases/covey-0.\(releases).0"
        world.expectingSuccess("downloading a release") { try world.operatorStorage.put(Program.covey("0.\(releases).0"), at: path) }
        edit { text in
            text.split(separator: "\n").filter { !$0.hasPrefix("    artifact:") }.map { $0 + "\n" }.joined()
                .replacing("  server:\n", with: "  server:\n    artifact: {file: \(path), allowUnsigned: true}\n")
        }
    }

    /// A coordinator is suspended just before a step, and sends it after its operation was aborted.
    private func takeOverFromSuspendedLaptop() async {
        let (process, host) = (user.newProcess(), voters[0].name)
        process.faultsAt = RPC.Agent.control.path
        process.pauseLength = .seconds(25)
        isLaptopBusy = true
        world.scheduler.spawn {
            await self.user.run(.remedy(.restart(host: host)), in: process)
            self.isLaptopBusy = false
        }
        while process.faultsAt != nil, isLaptopBusy, !world.hasEnded { await world.scheduler.sleep(.seconds(1)) }
        await user.status()
        if isLaptopBusy { await expectSuccess(of: .remedy(.abort(operation: nil))) }
        await followFirstRemedies(after: nil, else: nil)
    }

    /// The operator's machine crashes early in a restore, and the operator changes their mind.
    private func abandonRestore() async {
        let process = user.newProcess()
        process.faultsAt = RPC.Agent.stageData.path
        await user.run(.remedy(.restore), in: process)
        if let host = voters.first(where: { $0.server == nil }) {
            return world.violation("a restore has stopped a server on \(host.name) before its data was ready")
        }
        await expectSuccess(of: .remedy(.abort(operation: nil)))
        await followFirstRemedies(after: nil, else: nil)
    }

    /// The damage shows when a restart reaches the member, and stops that operation for good.
    private func restartDamagedMember() async {
        let host = world.dice.pick(voters)!
        host.disk?.hasDamagedLog = true
        world.noteFault("damaged log", of: host)
        await followFirstRemedies(after: await user.run(.remedy(.restart(host: nil))), else: nil)
    }

    /// The operator notices that this is the wrong cluster, but its timeline has ended.
    private func abandonDecommission() async {
        let process = user.newProcess()
        process.faultsAt = RPC.Agent.quarantine.path
        await user.run(.remedy(.decommission), in: process)
        await expectSuccess(of: .remedy(.abort(operation: nil)))
        await expectSuccess(of: .remedy(.restoreQuarantine(host: voters[0].name, entry: "")))
        await followFirstRemedies(after: nil, else: nil)
    }

    /// Chooses commands that must work on this cluster, and does what precedes them.
    private func prepareCommands() async -> [Command] {
        let (layout, inventory, voter) = (world.layout, user.machine.inventory, world.dice.pick(voters)!.name)
        let (isEtcd, isAlone) = (inventory.engine.name == "etcd", voters.count < 3)
        let migration = Command.remedy(.migrate(engine: isEtcd ? "covey" : "etcd"))
        // The worker is not simulated, so the checks would find no backup.
        let mayUpgrade = !layout.hasBackups
        if layout.isAdopted, isEtcd { return mayUpgrade ? [migration] : [.remedy(.restart(host: nil))] }
        if layout.hasBackups, world.dice.oneIn(3) { return [.remedy(.backUpNow)] }
        switch layout.usesArtifacts && world.dice.oneIn(2) ? 0 : world.dice.below(16) {
        case 0, 1:
            guard mayUpgrade, !isEtcd else { break }
            prepareUpgrade()
            return [.remedy(.upgrade)] + (world.packagedReleaseIsBroken ? [] : [.remedy(.finalize)])
        case 2:
            guard mayUpgrade, !isEtcd, !layout.usesArtifacts else { break }
            releases += 1
            let path = "/releases/covey-0.\(releases).0"
            world.expectingSuccess("downloading a release") { try world.operatorStorage.put(Program.covey("0.\(releases).0"), at: path) }
            if world.dice.oneIn(3) { return [.upgrade(path)] }
            await expectSuccess(of: .upgrade(path))
            return [.remedy(.rollBack)]
        case 3: if mayUpgrade, !layout.usesArtifacts { return [migration] }
        case 4, 5, 6:
            let role = world.dice.pick(CAKind.allCases.filter { CARotationProcedure.obstacle($0, inventory) == nil })!
            if world.hosts.allSatisfy({ !$0.isDestroyed }) {
                return [.remedy(.rotateCA(role: role.rawValue, isCompromised: world.dice.oneIn(4)))]
            }
        case 7: if let spare = spares.first { return [.remedy(.replace(host: voter, with: spare))] }
        case 8: if !isAlone { return [.remedy(.rebuild(host: voter))] }
        case 9:
            if world.dice.oneIn(2) { await abandonRestore() }
            return [.remedy(.restore)]
        case 10: if !layout.isAdopted { return [.remedy(.renewCertificates(host: voter))] }
        case 11: if !isAlone { return [world.dice.oneIn(2) ? .drain(voter) : .reboot(voter), .remedy(.moveLeader)] }
        case 12: if voters.count > 3 { return [.remedy(.evict(host: voter))] }
        case 13: if spares.count == 2, !layout.operatorIssues, inventory.artifact.file == nil { return [.unattended(adding: spares)] }
        case 14:
            edit { $0.replacing(#/snapshotEntries: \d+/#, with: "snapshotEntries: \(10_001 + world.dice.below(9_999))") }
            return [.remedy(.apply)]
        default: break
        }
        return [.remedy(.restart(host: nil))]
    }

    // MARK: Advice

    /// Waiting and `covey status` are not counted. The only remedy that is passed over is starting an agent that has failed to start.
    private func followFirstRemedies(after failure: (any Error)?, else repeated: Command?) async {
        var (printed, followed, waited) = (failure.map { "\($0)" } ?? "", [String](), 0)
        var impossible: Set<Remedy> = []
        while !world.hasEnded {
            // A host that has lost its power has booted by then.
            await world.scheduler.sleep(.seconds(followed.isEmpty && waited == 0 ? 40 : 10))
            var first = user.remedies(in: printed).first { !impossible.contains($0) }.map(Command.remedy)
            if first == nil {
                let (report, view) = await user.status()
                let isCurrent = user.machine.inventory.generation >= view.record?.inventory.inventory.generation ?? 0
                if report.level == .healthy, report.runningOperation == nil, isCurrent {
                    world.count("converged in \(followed.count)")
                    return await checkOutcome(view)
                }
                printed = report.heading
                let isCreated = view.record?.activeMembership != nil || view.record?.openOperation != nil
                let remedy = user.remedies(in: printed).first { !impossible.contains($0) }
                if let open = view.record?.openOperation, open.maintenance == nil, !view.isOperationRunning, remedy?.isOnHost != true,
                    remedy != open.remedies.first, impossible.isEmpty
                {
                    return world.violation("the first remedy ignores the open operation: \(printed)")
                }
                first = view.isOperationRunning ? nil : (isCreated ? nil : repeated) ?? remedy.map(Command.remedy)
            }
            guard let command = first else {
                waited += 1
                if waited > 90 { world.violation("no remedy is offered: \(printed)") }
                printed = ""
                continue
            }
            guard followed.count < Self.commandsMax else { return world.violation("five remedies do not suffice: \(followed): \(printed)") }
            followed.append("\(command)")
            let error = await user.run(command)
            if error is AgentDoesNotStart, case .remedy(let remedy) = command { impossible.insert(remedy) }
            printed = error.map { "\($0)" } ?? ""
        }
    }

    private func checkOutcome(_ view: ClusterView) async {
        world.checkNothingWasLost(view)
        // An inventory file on the hosts would act on later episodes.
        for host in world.hosts { host.storage.destroy(SimulatedHost.paths.followedInventory) }
        // The safety checks want the cluster to have been quiet for a while.
        await world.scheduler.sleep(.seconds(5))
    }
}

extension World {
    fileprivate var packagedReleaseIsBroken: Bool { packagedRelease.last != 0x0a }
}
