// Gives holders an issuing authority. The key is made on the host, and the operator's authority certifies it over the agents'
// mutual TLS. Hosts that the inventory no longer names lose theirs.

import AgentAPI
import Crypto
import Inventory
import Planner
import Protobuf

package struct IntermediateCADistributor: FleetComponent {
    package let fleet: Fleet

    /// Part of every `apply` that changes something, and of `covey ca distribute`. It looks first, and renews agents' identities
    /// that are due. Returns the hosts that still lack something, with the reason.
    package func distribute(_ lock: LockToken) async -> [String: String] {
        for (host, reason) in await fleet.revocations.distribute(lock) {
            events.log(host, "has not received the revocation list: \(reason); retry later: covey ca distribute -f \(file.path)")
        }
        // Without authorities there is nothing to hand out.
        guard identity.caSet != nil else { return [:] }
        let seen = await agents.observe(inventory.hosts.map(\.name), cluster)
        var missing = await fleet.agentCertificates.renew(lock, inventory.hosts.map(\.name), onlyDue: true)
        for host in inventory.hosts {
            for role in IntermediateCAKind.allCases {
                let isHolder = role.issuerHosts(inventory).contains(host.name)
                guard let agent = seen[host.name], lock.hosts.contains(host.name) else {
                    if isHolder { missing[host.name] = "agent unreachable" }
                    continue
                }
                let has = agent.intermediates.first { $0.name == role.rawValue }
                do throws(OperationError) {
                    if isHolder && !isCurrent(has, role) {
                        try await issueIntermediate(role, to: host, lock)
                        events.log(host.name, "installed the intermediate \(role.rawValue) CA")
                    } else if !isHolder && has != nil {
                        try await install(role, host, [], lock)
                        events.log(host.name, "removed the intermediate \(role.rawValue) CA")
                    }
                } catch { missing[host.name] = error.text }
            }
        }
        for (host, reason) in missing.sorted(by: { $0.key < $1.key }) {
            events.log(host, "certificate distribution failed: \(reason); retry later: covey ca distribute -f \(file.path)")
        }
        return missing
    }

    /// A holder's certificate is replaced when an earlier root issued it, or when it ends before the certificates that it would
    /// issue.
    package func isCurrent(_ current: AgentPB.CertificateState?, _ role: IntermediateCAKind) -> Bool {
        // Only a machine with the authorities can tell which one it is.
        guard let own = identity.caSet else { return current?.problem.isEmpty == true }
        guard let root = own.localCA(role)?.certificate, let current, current.issuer == root.subject, current.notBefore >= root.notBefore,
            current.problem.isEmpty
        else { return false }
        return current.notAfter == root.notAfter
    }

    private func issueIntermediate(_ role: IntermediateCAKind, to host: Inventory.Host, _ lock: LockToken) async throws(OperationError) {
        let request: AgentPB.SigningRequestFile = try await agents.call(
            host.name, RPC.Agent.generateCAKey,
            AgentPB.GenerateCAKeyRequest(header: lock.header(cluster, "ca-key"), role: role.rawValue))
        let certificate: Certificate
        do throws(PKIError) { certificate = try caSet.issueIntermediateCA(role, host, request.pem) } catch {
            throw OperationError(text: "\(error)")
        }
        try await install(role, host, certificate.pem + caSet.crossCertificate(role), lock)
    }

    private func install(_ role: IntermediateCAKind, _ host: Inventory.Host, _ pem: [UInt8], _ lock: LockToken)
        async throws(OperationError)
    {
        let request = AgentPB.InstallCARequest(
            header: lock.header(cluster, "install-ca"), role: role.rawValue, pem: pem, bundle: caSet.bundle(role))
        let _: AgentPB.StepResponse = try await agents.call(
            host.name, RPC.Agent.installCA, request, isSafe: false)
    }
}
