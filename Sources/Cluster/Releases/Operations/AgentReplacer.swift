// Gives spares and agents the cluster's release. A host whose new agent does not start returns to the old one by itself.

import Advice
import AgentProtocol
import Protobuf
import Rules

struct AgentReplacer: Sendable {
    private let operation: OpenOperation

    init(_ operation: OpenOperation) { self.operation = operation }

    /// One host at a time. The spares come first, because no member depends on their agents.
    func replaceAll() async throws(OperationError) {
        guard let release = operation.record.release else { return }
        let view = await operation.observe(.hosts)
        for host in operation.record.hosts.map(\.name).filter({ !operation.voters.contains($0) }) + operation.voters {
            guard view.agents[host]?.recordProblem.isEmpty == true else {
                operation.console.log(
                    host,
                    "! it cannot take part, so it keeps its agent. A member there will run \(release.directoryName). When it is back, "
                        + "name that release's binary to replace the agent too: \(Remedy.upgradeToBinary)")
                continue
            }
            try await replace(on: host, with: release)
        }
    }

    /// A new host has the binary of the operator who enrolled it.
    func align(_ host: String, with reference: String) async throws(OperationError) {
        guard operation.environment.signatures.principal.isOperator, let release = operation.record.release(for: operation.inventory),
            try await describe(reference).binaryDigest == release.sha256
        else { return }
        try await replace(on: host, with: release)
    }

    private func replace(on host: String, with release: ArtifactManifest) async throws(OperationError) {
        guard try await ReleaseDistributor(operation).copy(release, to: [host]) else {
            throw OperationError(text: "no reachable host has \(release.directoryName)")
        }
        guard release.engine == "covey", case let facts = try await describe(host), !facts.runs(release) else { return }
        guard facts.isUnpackaged, facts.supervisor == "systemd" else {
            let owner = facts.isUnpackaged ? "its supervisor" : "the package manager"
            return operation.console.log(host, "! its agent is not \(release.directoryName), and only \(owner) can replace it")
        }
        try operation.runtime.checkInterruption(before: "replacing the agent on \(host)")
        do throws(OperationError) {
            try await operation.step("replace-agent", on: host, RPC.Agent.replaceAgent, policy: .once) {
                AgentPB.ReplaceAgentRequest(header: $0)
            }
        } catch {
            // The agent may be restarted before it has responded.
            guard error.cause == .unreachable else { throw error }
        }
        let failure = "the new agent on \(host) has not started (see journalctl -u 'covey-agent*' there)"
        try await operation.wait(seconds: 120, failure, every: .milliseconds(300)) {
            // It does not respond while it restarts.
            (try? await describe(host))?.runs(release) == true
        }
        operation.console.log(host, "its agent runs \(release.directoryName)")
    }

    private func describe(_ host: String) async throws(OperationError) -> AgentPB.DescribeResponse {
        try await operation.agents.call(host, RPC.Agent.describe, AgentPB.DescribeRequest())
    }
}

extension AgentPB.DescribeResponse {
    fileprivate func runs(_ release: ArtifactManifest) -> Bool { binaryDigest == release.sha256 && !isAgentOutdated }
}
