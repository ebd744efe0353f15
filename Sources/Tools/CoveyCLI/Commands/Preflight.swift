// `covey preflight`: checks whether the hosts can run members. The code that prints checks is here, too.

import AgentAPI
import CLI
import JSON
import Operations
import Planner
import Protobuf

extension Subcommand {
    static let preflight = Subcommand.onFleet(
        Command(
            "preflight", CommonOptions.inventory, "check whether the hosts can run members", options: CommonOptions.standard)
    ) { command, fleet in
        let seen = await fleet.agents.observe(fleet.inventory.hosts.map(\.name), fleet.cluster)
        let found = await command.checks(fleet, seen)
        return command.printOutcome(
            found
                + ConnectivityProber.connectivityChecks(
                    await fleet.handshakes.probePorts(fleet.inventory.hosts.filter { seen[$0.name] != nil })))
    }
}

extension FleetCommand {
    /// `seen`: the hosts whose agents have just answered. The others are not waited for again.
    func checks(_ fleet: Fleet, _ seen: [String: AgentPB.ObserveResponse]) async -> [(host: String, check: AgentPB.Check)] {
        let unreachable = inventory.hosts.map(\.name).filter { seen[$0] == nil }
        async let ended = fleet.agents.expiredAgentCertificates(unreachable)
        let inventory = inventory
        let responses = await inventory.hosts.concurrentMap { host -> Result<AgentPB.DescribeResponse, OperationError> in
            guard seen[host.name] != nil else { return .failure(OperationError(text: "the agent on \(host.name) is unreachable")) }
            let request = AgentPB.DescribeRequest(
                cluster: inventory.name, ports: [host.clientPort, host.peerPort].map { UInt64($0) },
                address: inventory.listenAddress ?? host.address, dataDirectory: inventory.dataDirectory,
                measureDisk: true, binary: inventory.installedBinary ?? "")
            do throws(OperationError) {
                return .success(try await fleet.agents.call(host.name, RPC.Agent.describe, request, seconds: 30))
            } catch { return .failure(error) }
        }
        var found: [(host: String, check: AgentPB.Check)] = []
        for (host, response) in zip(inventory.hosts, responses) {
            switch response {
            case .success(let response): found += response.checks.map { (host.name, applyingFsyncLimits($0, response.syncTime)) }
            case .failure(let error):
                let remedy =
                    "check that the host is up, then run there: systemctl status covey-agent; if it was never enrolled: "
                    + "covey enroll \(host.name)"
                found.append((host.name, AgentPB.Check(name: "agent", verdict: .fail, evidence: error.text, remedy: remedy)))
            }
        }
        for (host, end) in await ended.sorted(by: { $0.key < $1.key }) {
            let evidence = "the agent certificate expired on \(UTCTime.text(end))"
            let check = AgentPB.Check(name: "certs.agent", verdict: .fail, evidence: evidence, remedy: AgentIdentity.reenrollAdvice(host))
            found.append((host, check))
        }
        for (host, seen) in seen.sorted(by: { $0.key < $1.key }) where seen.syncTime > 0 {
            let time = "\(seen.syncTime / 1_000_000).\(seen.syncTime / 100_000 % 10) ms"
            let own = AgentPB.Check(name: Self.memberSyncs, evidence: "member's WAL fsync latency: p99 \(time) in the last minute")
            found.append((host, applyingFsyncLimits(own, seen.syncTime)))
        }
        do throws(OperationError) { if !seen.isEmpty { try await fleet.bootstrapper.compareHosts(seen.keys.sorted()) } } catch {
            found.append(("*", AgentPB.Check(name: "hosts.compatible", verdict: .fail, evidence: error.text)))
        }
        return found
    }

    private static let memberSyncs = "disk.member"

    /// The inventory decides how slow a disk may be, as it does for the gate DISK.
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

    func printOutcome(_ found: [(host: String, check: AgentPB.Check)]) -> Int32 {
        func count(_ verdict: AgentPB.Check.Verdict) -> Int { found.filter { $0.check.verdict == verdict }.count }
        if values.asJSON {
            let checks = found.map { host, check in
                JSONValue.object([
                    .init("host", .string(host)), .init("name", .string(check.name)),
                    .init("verdict", .string(check.verdict == .pass ? "pass" : check.verdict == .warn ? "warn" : "fail")),
                    .init("evidence", .string(check.evidence)), .init("remedy", .string(check.remedy)),
                ])
            }
            TerminalOutput.json([
                "pass": .number(count(.pass)), "warn": .number(count(.warn)), "fail": .number(count(.fail)), "checks": .array(checks),
            ])
            return count(.fail) > 0 ? 1 : 0
        }
        TerminalOutput.data("PASS \(count(.pass))  WARN \(count(.warn))  FAIL \(count(.fail))\n")
        for verdict in [AgentPB.Check.Verdict.fail, .warn] {
            for (host, check) in found where check.verdict == verdict {
                let remedy = check.remedy.isEmpty ? "" : "      fix: \(check.remedy)"
                TerminalOutput.data("\(verdict == .fail ? "FAIL" : "WARN") \(check.name) \(host): \(check.evidence)\(remedy)\n")
            }
        }
        return count(.fail) > 0 ? 1 : 0
    }
}
