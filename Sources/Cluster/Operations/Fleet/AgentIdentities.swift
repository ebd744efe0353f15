// Renews the agents' own certificates from the operator's side, over the connection that they secure. It also reports certificates
// that have expired, because nobody can reach those agents any more.

import AgentAPI
import Crypto
import Inventory
import Linux
import Planner
import Protobuf

package struct AgentIdentities: FleetPart {
    package let fleet: Fleet

    /// One host after the other. Each proves the new certificate on its own port, or keeps the old one. `onlyDue`: only those that
    /// say they are due.
    package func renew(_ held: Held, _ names: [String], onlyDue: Bool) async -> [String: String] {
        // An agent that conducts a change has no authorities. Agents get their certificates from holders instead.
        guard identity.authorities != nil else { return [:] }
        let seen = await agents.observe(names, cluster)
        let now = Int64(Clock.wall() / 1_000_000_000)
        var failed: [String: String] = [:]
        for name in names where held.hosts.contains(name) {
            guard let own = seen[name]?.agentCertificate, !onlyDue || own.due <= now else { continue }
            do throws(FleetFailure) {
                let evidence = try await exchange(held, try fleet.host(name))
                events.tell(name, "agent certificate renewed, \(evidence)")
            } catch { failed[name] = "agent certificate: \(error.text)" }
        }
        return failed
    }

    private func exchange(_ held: Held, _ host: Inventory.Host) async throws(FleetFailure) -> String {
        let answer: AgentPB.RequestCertificatesResponse = try await agents.call(
            host.name, RPC.Agent.requestCertificates,
            AgentPB.RequestCertificatesRequest(header: held.header(cluster, "identity-key"), names: [AgentIdentity.name]))
        let leaf: Certificate
        do throws(PKIError) { leaf = try authorities.issueAgent(host, answer.requests.first?.pem ?? []) } catch {
            throw FleetFailure(text: "\(error)")
        }
        let install = AgentPB.InstallCertificatesRequest(
            header: held.header(cluster, "identity"),
            certificates: [.init(name: AgentIdentity.name, pem: leaf.pem + authorities.bridge(.agent))])
        // This call must not be repeated, because the first one has already moved the key.
        let done: AgentPB.StepResponse = try await agents.call(
            host.name, RPC.Agent.installCertificates, install, isSafe: false)
        return done.evidence
    }
}

extension Agents {
    /// For hosts that do not answer: since when the certificate of their agent has been expired, if the agent shows one.
    package func endedIdentities(_ hosts: [String]) async -> [String: Int64] {
        let now = Int64(Clock.wall() / 1_000_000_000)
        return await withTaskGroup(of: (String, Int64?).self) { group in
            for host in hosts where !silent.has(host) {
                guard let address = addresses[host] else { continue }
                var probe = HandshakeProbe(
                    trustedCA: own.trustedCA, certificate: own.certificate, key: own.key, speaksHTTP2: true)
                probe.limit = 1_000_000_000
                probe.verifies = false
                let ready = probe
                group.addTask {
                    // A host whose address accepts no connection shows nothing.
                    guard await way(to: host) == .open else { return (host, nil) }
                    // An agent that shows no certificate has another problem.
                    let shown = await onOwnThread {
                        try? ready.shake(address, HostRecord.defaultPort, name: address, confirmed: false)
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
