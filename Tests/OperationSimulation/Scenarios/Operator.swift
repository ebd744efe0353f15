// An operator at a terminal, who runs commands and reads what they print.

import Advice
import Inventory
import Operations
import Rules

struct Operator: @unchecked Sendable {
    let world: World
    let machine: Workstation

    func newProcess() -> SimulatedProcess { SimulatedProcess(world, machine) }

    @discardableResult
    func run(_ command: Command, in given: SimulatedProcess? = nil) async -> (any Error)? {
        world.trace("$ \(machine.principal): \(command)")
        var failure: (any Error)?
        do { try await CommandRunner(world, machine, given ?? newProcess()).run(command) } catch { failure = error }
        let error = failure.map(OperationError.init)
        world.trace("$ \(machine.principal): \(command) ended: \(error?.text ?? "ok")")
        world.count("\(command.name) \(error.map { "\($0.kind)" } ?? "ok")")
        if error?.text.isPoisoned == true { world.violation("a host's advice was printed") }
        return failure
    }

    /// `covey status`, and the health that one of the hosts publishes.
    @discardableResult
    func status() async -> (report: ClusterReport, view: ClusterView) {
        let version = world.version
        let (report, view) = await observe()
        guard let host = world.dice.pick(world.honestHosts.filter(\.isResponsive)), let published = await health(on: host) else {
            return (report, view)
        }
        world.count("host verdict")
        // They may differ only in what they can see, and in the inventory that they compare it with.
        func seesAll(_ view: ClusterView) -> Bool { view.ledger?.members.allSatisfy { view.agents[$0.name] != nil } == true }
        func verdict(_ report: ClusterReport) -> Set<String> { Set(report.findings.map(\.id.code.name) + [report.level.name]) }
        guard verdict(published.report) != verdict(report), seesAll(view), seesAll(published.view), !world.injectsFaults,
            machine.inventory.digest == view.record?.inventory.inventory.digest, world.hosts.allSatisfy({ $0.liar == nil }),
            view.undoneAccessChanges == published.view.undoneAccessChanges,
            view.record == published.view.record, Set(view.unreachable.keys) == Set(published.view.unreachable.keys)
        else { return (report, view) }
        // A host that reaches no other one has nothing to compare its clock with.
        if view.agents.count == 1, host.clockOffset != machine.clockOffset { return (report, view) }
        let again = await observe()
        if version == world.version, verdict(again.report) == verdict(report), view.record == again.view.record {
            world.violation("\(host.name) reports \(verdict(published.report).sorted()), but the operator \(verdict(report).sorted())")
        }
        return again
    }

    private func health(on host: SimulatedHost) async -> (report: ClusterReport, view: ClusterView)? {
        let (version, began) = (world.version, world.hosts.map(\.isServerReady))
        do {
            guard let (report, view) = try await host.process?.confirmedHealth() else { return nil }
            world.trace("\(host.name)# status\n\(report.heading)")
            if report.text.isPoisoned { world.violation("\(host.name) has published another host's advice") }
            if version == world.version, began == world.hosts.map(\.isServerReady) { world.check(report, view) }
            return (report, view)
        } catch {
            world.violation("\(host.name) cannot observe the cluster: \(error)")
            return nil
        }
    }

    private func observe() async -> (report: ClusterReport, view: ClusterView) {
        let (process, version, began) = (newProcess(), world.version, world.hosts.map(\.isServerReady))
        var view = ClusterView()
        do { view = try await process.coordinator(withCAs: false).reader.observe(.full) } catch {
            world.violation("status fails: \(error)")
        }
        let report = ClusterReport(source: machine.file, view, file: Remedy.defaultFile, now: process.wall)
        world.trace("$ status\n\(report.text)")
        if report.text.isPoisoned { world.violation("a host's advice was printed") }
        if version == world.version, began == world.hosts.map(\.isServerReady) { world.check(report, view) }
        return (report, view)
    }

    /// The remedies in a text, in the order in which they are printed.
    func remedies(in text: String) -> [Remedy] {
        let bytes = Array(text.utf8)
        let found = knownRemedies.compactMap { remedy -> (remedy: Remedy, range: Range<Int>)? in
            bytes.firstRange(of: Array(remedy.description.utf8)).map { (remedy, $0) }
        }
        // `covey restart` is also the beginning of `covey restart kv1`.
        return found.filter { one in !found.contains { $0.range.lowerBound == one.range.lowerBound && $0.range.count > one.range.count } }
            .sorted { $0.range.lowerBound < $1.range.lowerBound }.map(\.remedy)
    }

    /// Every remedy that can concern this cluster. Of the reports, only those that are offered as a repair are listed.
    private var knownRemedies: [Remedy] {
        let names = world.hosts.map(\.name)
        let operations = Set(world.confirmed.keys).sorted().map(Optional.some) + [nil]
        var all: [Remedy] = [
            .apply, .pull, .adopt, .recover, .restore, .unpause, .upgrade, .rollBack, .distributeCAs, .restart(host: nil),
            .renewCertificates(host: nil), .migrate(engine: "covey"), .migrate(engine: "etcd"), .show(.connections),
            .restoreBackup("latest"), .restoreBackup("/backup"),
        ]
        all += operations.flatMap { [.resume(operation: $0), .abort(operation: $0)] }
        all += CAKind.allCases.map { .rotateCA(role: $0.rawValue) }
        for name in names {
            all += [
                .rebuild(host: name), .evict(host: name), .restart(host: name), .enroll(host: name), .renewCertificates(host: name),
                .repairCertificates(host: name), .startAgent(host: name, unit: AgentInstance.first.unit), .synchronizeClock(host: name),
                .checkDisk(host: name), .add(host: name), .planRecovery(excluding: [name]),
            ]
            all += names.map { .replace(host: name, with: $0) }
        }
        let subsets = names.reduce([[String]()]) { subsets, name in subsets + subsets.map { $0 + [name] } }
        return all + subsets.dropFirst().map { .remove(hosts: $0) }
    }
}
