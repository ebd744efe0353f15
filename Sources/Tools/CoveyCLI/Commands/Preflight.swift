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
        await ClusterPreflight(file: command.file).run(session, session.reader.observe(.hosts)).printOutcome(asJSON: command.values.asJSON)
    }
}

struct ClusterPreflight {
    let file: InventoryFile
    private var inventory: Inventory { file.inventory }

    func run(_ session: OperatorSession, _ view: ClusterView) async -> [(host: String, check: AgentPB.Check)] {
        let reachable = inventory.hosts.filter { view.agents[$0.name] != nil }
        return await hostChecks(session, view)
            + Self.connectivityChecks(ConnectivityProber(session.agents, inventory).probePorts(reachable))
    }

    private static func connectivityChecks(_ results: [ConnectivityProber.Result]) -> [(host: String, check: AgentPB.Check)] {
        let kinds = [
            (
                ConnectivityProber.agentRole, "agents.handshake",
                "check name resolution on each host, then \(Remedy.show(.certificates)); if necessary, \(Remedy.enroll(host: nil))"
            ),
            (
                ConnectivityProber.portRole, "ports.reach",
                "open the client and peer ports between all hosts, in both directions (firewall, routes)"
            ),
        ]
        return Set(results.map(\.from)).sorted().flatMap { from in
            kinds.map { role, name, remedy in
                let own = results.filter { $0.from == from && $0.target.role == role }
                let failures = own.filter { !$0.handshake.failure.isEmpty }.map {
                    "\($0.target.host) port \($0.target.port): \($0.handshake.failure)"
                }
                guard !failures.isEmpty else { return (from, AgentPB.Check(name: name, evidence: "\(own.count) of \(own.count)")) }
                return (from, AgentPB.Check(name: name, verdict: .fail, evidence: failures.joined(separator: "; "), remedy: remedy))
            }
        }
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
            let request = AgentPB.DescribeRequest(
                cluster: inventory.name, ports: [host.clientPort, host.peerPort].map { UInt64($0) },
                address: inventory.listenAddress ?? host.address, dataDirectory: inventory.dataDirectory,
                measureDisk: true, binary: inventory.installedBinary ?? "")
            do throws(OperationError) {
                return .success(try await session.agents.call(host.name, RPC.Agent.describe, request, seconds: 30))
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
            ? "" : "the limit is \(most / 1_000_000) ms (storage.maxFsyncP99): use a faster or dedicated disk"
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
