// `covey host preflight`: checks whether the hosts can run members. `covey doctor` includes these checks.

import Advice
import AgentProtocol
import CLI
import IO
import Inventory
import JSON
import Operations
import Protobuf
import Rules

extension Subcommand {
    static let preflight = Subcommand.onCluster(
        Command(
            "preflight", CommonOptions.inventory, "check whether the hosts can run members", options: CommonOptions.standard)
    ) { command, session in
        await ClusterPreflight(file: command.file).run(session, session.reader.observe(.health)).printOutcome(asJSON: command.values.asJSON)
    }
}

struct ClusterPreflight {
    let file: InventoryFile
    private var inventory: Inventory { file.inventory }

    func run(_ session: OperatorSession, _ view: ClusterView) async -> [(host: String, check: AgentPB.Check)] {
        let reachable = inventory.hosts.filter { view.agents[$0.name] != nil }
        let checks = await hostChecks(session, view)
        let prober = ConnectivityProber(session.agents, inventory)
        let members = reachable.filter { view.members[$0.name]?.isHealthy == true && view.agents[$0.name]?.needsMove != true }
        var results = await prober.probePorts(reachable)
        results += await prober.probeTLS(among: members).filter { $0.target.role == CARole.peer.rawValue }
        results += await prober.probePeerNetwork(from: reachable.filter { !members.contains($0) }, to: members)
        return checks + connectivityChecks(of: results)
    }

    /// A spare that cannot reach the members would be found out only when it is needed. The plan checks the hosts that become members.
    func checkNewSpares(_ session: OperatorSession, except adding: [String]) async throws(OperationError) {
        guard inventory.supervisor == .systemd, let known = session.reader.record else { return }
        let spares = inventory.hosts.filter { host in
            host.role == .spare && !adding.contains(host.name) && !known.hosts.contains { $0.name == host.name }
        }
        guard !spares.isEmpty else { return }
        let view = await session.reader.observe(.health)
        let members = inventory.hosts.filter { view.members[$0.name]?.isHealthy == true && view.agents[$0.name] != nil }
        let prober = ConnectivityProber(session.agents, inventory)
        var results: [ConnectivityProber.Result] = []
        for spare in spares where view.agents[spare.name] != nil { results += await prober.probe(spare, joining: members) }
        guard await !prober.confirm(results).failures.isEmpty else { return }
        session.console.show(connectivityChecks(of: results).summary)
        throw OperationError(
            .refused, text: "a new spare failed the checks above, so the cluster was not changed. Fix that, or add --skip-preflight")
    }

    private func connectivityChecks(of results: [ConnectivityProber.Result]) -> [(host: String, check: AgentPB.Check)] {
        inventory.hosts.flatMap { host in connectivityChecks(results.filter { $0.from == host.name }).map { (host.name, $0) } }
    }

    /// Of the connections from one host.
    private func connectivityChecks(_ results: [ConnectivityProber.Result]) -> [AgentPB.Check] {
        guard !results.isEmpty else { return [] }
        let kinds = [
            (ConnectivityProber.agentRole, "agents.handshake"), (ConnectivityProber.portRole, "ports.reach"),
            (CARole.peer.rawValue, "peers.handshake"), (ConnectivityProber.packetsRole, "peers.packets"),
        ]
        let checks = kinds.flatMap { role, name -> [AgentPB.Check] in
            let own = results.filter { $0.target.role == role }
            guard !own.isEmpty else { return [] }
            let failed = Dictionary(grouping: own.filter { !$0.handshake.failure.isEmpty }, by: remedy)
            guard !failed.isEmpty else { return [AgentPB.Check(name: name, evidence: "\(own.count) of \(own.count)")] }
            return failed.sorted { $0.key < $1.key }.map { remedy, failures in
                let texts = failures.map { "\($0.target.host) port \($0.target.port): \($0.handshake.failure)" }
                return AgentPB.Check(name: name, verdict: .fail, evidence: texts.joined(separator: "; "), remedy: remedy)
            }
        }
        return checks + [roundTripCheck(results)].compactMap(\.self)
    }

    static let nameAdvice = "make the name resolve on every host, with DNS or /etc/hosts"

    private func remedy(for result: ConnectivityProber.Result) -> String {
        switch result.handshake.cause {
        case .unknownName: Self.nameAdvice
        case _ where result.target.role == ConnectivityProber.portRole:
            "open the client and peer ports between all hosts, in both directions (firewall, routes)"
        case .other where result.target.role == CARole.peer.rawValue: result.sourceAdvice(inventory.name)
        case .noRoute, .refused: "open port \(result.target.port) between all hosts, in both directions (firewall, routes)"
        case .largePackets: "lower the MTU of the hosts' interfaces to that of the path, or let ICMP \"fragmentation needed\" through"
        default: "check that the address leads to \(result.target.host), and see: \(Remedy.show(.certificates).command(file: file.path))"
        }
    }

    /// An election takes several round trips, and etcd's advice is a timeout of ten.
    private func roundTripCheck(_ results: [ConnectivityProber.Result]) -> AgentPB.Check? {
        guard let slowest = results.max(by: { $0.handshake.roundTrip < $1.handshake.roundTrip }), slowest.handshake.roundTrip > 0 else {
            return nil
        }
        let time = Int64(slowest.handshake.roundTrip) / GoDuration.millisecond
        let election = inventory.election / GoDuration.millisecond
        var check = AgentPB.Check(
            name: "network.round-trip", evidence: "\(time) ms to \(slowest.target.host); the election timeout is \(election) ms")
        guard 10 * time > election else { return check }
        let heartbeat = (time / 50 + 1) * 50
        check.verdict = 4 * time > election ? .fail : .warn
        check.remedy = "set spec.tuning: {heartbeat: \(heartbeat)ms, election: \(10 * heartbeat)ms}"
        return check
    }

    /// Hosts that are unreachable in `view` are not waited for again.
    func hostChecks(_ session: OperatorSession, _ view: ClusterView) async -> [(host: String, check: AgentPB.Check)] {
        let seen = view.agents
        let inventory = inventory
        let responses = await inventory.hosts.concurrentMap { host -> Result<AgentPB.DescribeResponse, OperationError> in
            guard seen[host.name] != nil else {
                return .failure(
                    OperationError(text: "the agent on \(host.name) is unreachable (\(view.unreachable[host.name] ?? "it was evicted"))"))
            }
            var request = AgentPB.DescribeRequest(host, of: inventory)
            request.measureDisk = true
            request.binary = inventory.installedBinary ?? ""
            do throws(OperationError) {
                return .success(try await session.agents.call(host.name, RPC.Agent.describe, request, seconds: 60))
            } catch { return .failure(error) }
        }
        var found: [(host: String, check: AgentPB.Check)] = []
        for (host, response) in zip(inventory.hosts, responses) {
            switch response {
            case .success(let response):
                found += response.checks.map { reported in
                    var check = AgentPB.Check(name: reported.name.reported, evidence: reported.evidence.reported)
                    if reported.verdict != .pass {
                        check.verdict = reported.verdict == .warn ? .warn : .fail
                        check.remedy = CheckRemedies(file: file).remedy(for: check.name, on: host.name)
                    }
                    return (host.name, applyingFsyncLimits(check, response.sanitized.syncTime))
                }
            case .failure(let error):
                let remedy =
                    "check that the host is up, then run there: systemctl status \(host.instance.unit); if it was never enrolled: "
                    + Remedy.enroll(host: host.name).command(file: file.path)
                found.append((host.name, AgentPB.Check(name: "agent", verdict: .fail, evidence: error.text, remedy: remedy)))
            }
        }

        for (host, seen) in seen.sorted(by: { $0.key < $1.key }) where seen.syncTime > 0 {
            let time = "\(seen.syncTime / 1_000_000).\(seen.syncTime / 100_000 % 10) ms"
            let own = AgentPB.Check(name: Self.memberSyncs, evidence: "member's WAL fsync latency: p99 \(time) in the last minute")
            found.append((host, applyingFsyncLimits(own, seen.syncTime)))
        }
        do throws(OperationError) {
            if !seen.isEmpty { try await SafetyChecker(session.coordinator).compareHosts(seen.keys.sorted(), inventory) }
        } catch {
            found.append(("*", AgentPB.Check(name: "hosts.compatible", verdict: .fail, evidence: error.text)))
        }
        return found
    }

    private static let memberSyncs = "disk.member"

    /// The inventory decides how slow a disk may be, as it does for the DISK safety check.
    private func applyingFsyncLimits(_ check: AgentPB.Check, _ syncTime: UInt64) -> AgentPB.Check {
        guard check.name == "disk.fdatasync" || check.name == Self.memberSyncs, syncTime > 0 else { return check }
        let most = UInt64(clamping: inventory.syncTimeMax)
        var check = check
        check.verdict = syncTime > inventory.syncTimeRefused ? .fail : syncTime > most ? .warn : .pass
        check.remedy =
            check.verdict == .pass
            ? "" : "the limit is \(most / 1_000_000) ms (storage.maxFsyncP99): use a faster or dedicated disk, or raise the limit"
        return check
    }
}

extension [(host: String, check: AgentPB.Check)] {
    private func total(_ verdict: AgentPB.Check.Verdict) -> Int { filter { $0.check.verdict == verdict }.count }

    /// Returns the exit code.
    func printOutcome(asJSON: Bool) -> Int32 {
        if asJSON {
            let checks = map { host, check in
                JSONValue.object([
                    .init("host", .string(host)), .init("name", .string(check.name)),
                    .init("verdict", .string(check.verdict == .pass ? "pass" : check.verdict == .warn ? "warn" : "fail")),
                    .init("evidence", .string(check.evidence)), .init("remedy", .string(check.remedy)),
                ])
            }
            TerminalOutput.json([
                "pass": .number(total(.pass)), "warn": .number(total(.warn)), "fail": .number(total(.fail)), "checks": .array(checks),
            ])
            return total(.fail) > 0 ? 1 : 0
        }
        TerminalOutput.data(summary)
        return total(.fail) > 0 ? 1 : 0
    }

    /// The totals, and a line for each check that did not pass.
    var summary: String {
        var text = "PASS \(total(.pass))  WARN \(total(.warn))  FAIL \(total(.fail))\n"
        for verdict in [AgentPB.Check.Verdict.fail, .warn] {
            for (host, check) in self where check.verdict == verdict {
                let remedy = check.remedy.isEmpty ? "" : "      fix: \(check.remedy)"
                text += "\(verdict == .fail ? "FAIL" : "WARN") \(check.name) \(host): \(check.evidence)\(remedy)\n"
            }
        }
        return text
    }
}
