// Renews the agents' own certificates from the operator's side, over the connection that they secure. It also reports certificates
// that have expired, because nobody can reach those agents any more.

import AgentAPI
import Crypto
import Inventory
import Linux
import Planner
import Protobuf

package struct AgentCertificateRenewer: FleetComponent {
    package let fleet: Fleet

    /// One host after the other. Each proves the new certificate on its own port, or keeps the old one. `onlyDue`: only those that
    /// say they are due.
    package func renew(_ lock: LockToken, _ names: [String], onlyDue: Bool) async -> [String: String] {
        // An agent that conducts a change has no authorities. Agents get their certificates from holders instead.
        guard identity.caSet != nil else { return [:] }
        let seen = await agents.observe(names, cluster)
        let now = Int64(Clock.wall() / 1_000_000_000)
        var failed: [String: String] = [:]
        for name in names where lock.hosts.contains(name) {
            guard let own = seen[name]?.agentCertificate, !onlyDue || own.due <= now else { continue }
            do throws(OperationError) {
                let evidence = try await replaceCertificate(lock, try fleet.host(name))
                events.log(name, "agent certificate renewed, \(evidence)")
            } catch { failed[name] = "agent certificate: \(error.text)" }
        }
        return failed
    }

    private func replaceCertificate(_ lock: LockToken, _ host: Inventory.Host) async throws(OperationError) -> String {
        let response: AgentPB.RequestCertificatesResponse = try await agents.call(
            host.name, RPC.Agent.requestCertificates,
            AgentPB.RequestCertificatesRequest(header: lock.header(cluster, "identity-key"), names: [AgentIdentity.name]))
        let leaf: Certificate
        do throws(PKIError) { leaf = try caSet.issueAgent(host, response.requests.first?.pem ?? []) } catch {
            throw OperationError(text: "\(error)")
        }
        let install = AgentPB.InstallCertificatesRequest(
            header: lock.header(cluster, "identity"),
            certificates: [.init(name: AgentIdentity.name, pem: leaf.pem + caSet.crossCertificate(.agent))])
        // This call must not be repeated, because the first one has already moved the key.
        let done: AgentPB.StepResponse = try await agents.call(
            host.name, RPC.Agent.installCertificates, install, isSafe: false)
        return done.evidence
    }
}

extension AgentClient {
    /// For hosts that do not answer: since when the certificate of their agent has been expired, if the agent shows one.
    package func expiredAgentCertificates(_ hosts: [String]) async -> [String: Int64] {
        let now = Int64(Clock.wall() / 1_000_000_000)
        return await withTaskGroup(of: (String, Int64?).self) { group in
            for host in hosts where !skippedHosts.has(host) {
                guard let address = addresses[host] else { continue }
                var probe = HandshakeProbe(
                    trustedCA: credentials.trustedCA, certificate: credentials.certificate, key: credentials.key, usesHTTP2: true)
                probe.timeout = 1_000_000_000
                probe.verifies = false
                let ready = probe
                group.addTask {
                    // A host whose address accepts no connection shows nothing.
                    guard await reachability(to: host) == .open else { return (host, nil) }
                    // An agent that shows no certificate has another problem.
                    let shown = await runBlocking {
                        try? ready.handshake(address, HostRecord.defaultPort, name: address, confirmed: false)
                    }
                    return (host, shown?.notAfter)
                }
            }
            var all: [String: Int64] = [:]
            for await (host, end) in group { if let end, end <= now { all[host] = end } }
            return all
        }
    }
}
