// Locks out whoever was removed. The issuer knows all certificates of a host, so those of a dead host can be revoked, too. Every
// host that answers is told at once, and a host that was away is told with the next change.

import AgentAPI
import Certificates
import Crypto
import Inventory
import Linux
import Planner
import Primitives
import Protobuf

package struct RevocationDistributor: FleetComponent {
    package let fleet: Fleet

    private static var now: Int64 { Int64(Clock.wall() / 1_000_000_000) }

    /// The records of an index on this machine. An error is logged, so that what the hosts know is still used.
    private func records(_ index: IssuedCertificateIndex?) -> [AgentPB.IssuedCertificate] {
        do throws(PKIError) { return try index?.all(now: Self.now) ?? [] } catch {
            events.log("the list of certificates is incomplete: \(error)")
            return []
        }
    }

    /// All revocations that any host or this machine knows.
    package func known(_ seen: [String: AgentPB.ObserveResponse]) -> [AgentPB.IssuedCertificate] {
        let all = seen.sorted { $0.key < $1.key }.flatMap(\.value.revoked) + records(identity.caSet?.revoked)
        var known: Set<String> = []
        return all.filter { known.insert($0.serial).inserted }
    }

    /// All certificates issued by this machine and by holders.
    private func issued(_ seen: [String: AgentPB.ObserveResponse]) -> [AgentPB.IssuedCertificate] {
        seen.values.flatMap(\.issued) + records(identity.caSet?.issuedIndex)
    }

    /// Revokes the certificates that identified a host's member. `returns`: a new member is about to be made on the same host, with
    /// the certificates that were prepared for it.
    package func revoke(_ lock: LockToken, _ name: String, returns: Bool = false) async {
        let seen = await agents.observe(inventory.hosts.map(\.name), cluster)
        var theirs = issued(seen).filter { $0.owner == name && $0.ca != IntermediateCAKind.agent.rawValue }
        // A certificate that is in no index may still be found on the host.
        for leaf in seen[name]?.certificates ?? [] where !leaf.isExternal && !leaf.serial.isEmpty {
            guard let kind = CertificateKind(rawValue: leaf.name) else { continue }
            theirs.append(.init(ca: kind.ca.rawValue, serial: leaf.serial, owner: name, notAfter: leaf.notAfter))
        }
        if returns {
            let prepared = Set((seen[name]?.certificates ?? []).map(\.serial))
            theirs.removeAll { prepared.contains($0.serial) }
        }
        for (host, reason) in await distribute(lock, theirs.map { $0.revoked(at: Self.now) }) where host != name {
            events.log(host, "still accepts certificates of \(name): \(reason); retry later: covey ca distribute -f \(file.path)")
        }
    }

    /// Tells every host what it does not know yet. Returns the hosts that could not be told, with the reason.
    package func distribute(_ lock: LockToken, _ more: [AgentPB.IssuedCertificate] = []) async -> [String: String] {
        let names = inventory.hosts.map(\.name)
        let seen = await agents.observe(names, cluster)
        // Agents of hosts that are no longer in the inventory.
        let outsiders = issued(seen).filter {
            $0.ca == IntermediateCAKind.agent.rawValue && !$0.owner.hasPrefix(OperatorCertificateGrant.ownerPrefix)
                && !names.contains($0.owner)
        }
        var known: Set<String> = []
        let all = (self.known(seen) + more + outsiders.map { $0.revoked(at: Self.now) }).filter { known.insert($0.serial).inserted }
        var failed: [String: String] = [:]
        // Without this machine's indexes, no host is known to have every revocation.
        do throws(PKIError) {
            for index in [identity.caSet?.revoked, identity.caSet?.issuedIndex] { _ = try index?.all(now: Self.now) }
        } catch {
            for name in names { failed[name] = "\(error)" }
        }
        guard !all.isEmpty else { return failed }
        saveLocally(all)
        for name in names {
            guard let agent = seen[name], lock.hosts.contains(name) else {
                failed[name] = "agent unreachable"
                continue
            }
            let has = Set(agent.revoked.map(\.serial))
            let missing = all.filter { !has.contains($0.serial) }
            if missing.isEmpty { continue }
            do throws(OperationError) {
                let _: AgentPB.StepResponse = try await agents.call(
                    name, RPC.Agent.revoke, AgentPB.RevokeRequest(header: lock.header(cluster, "revoke"), certificates: missing))
            } catch { failed[name] = error.text }
        }
        return failed
    }

    /// Keeps the list on this machine too, for hosts that are away and in case no remaining host knows it.
    private func saveLocally(_ all: [AgentPB.IssuedCertificate]) {
        guard let index = identity.caSet?.revoked else { return }
        do throws(PKIError) {
            let has = Set(try index.all(now: Self.now).map(\.serial))
            try index.add(all.filter { !has.contains($0.serial) }, now: Self.now)
        } catch {
            events.log("cannot record the revocations in \(index.path): \(error)")
        }
    }

    /// Members report which authorities they trust. An authority that none of them trusts cannot certify a member: its host would
    /// be isolated, although each single check of it would succeed.
    package func checkMembersTrustCAs(_ caSet: ClusterCAs) async throws(OperationError) {
        let seen = await agents.observe(inventory.hosts.map(\.name), cluster)
        guard let ledger = Observation(agents: seen, members: [:]).ledger, ledger.state == .active else { return }
        let members = ledger.members.compactMap { seen[$0.name] }
        for role in CARole.allCases {
            guard let own = caSet.localCA(IntermediateCAKind(role))?.certificate else { continue }
            let bundles = members.map { role == .client ? $0.clientTrustDigests : $0.peerTrustDigests }.filter { !$0.isEmpty }
            let trusting = bundles.count { $0.contains(Hexadecimal.encode(own.fingerprint)) }
            guard trusting * 2 < bundles.count else { continue }
            throw OperationError(
                code: 3,
                text: """
                    CERT: the members of \(cluster) do not trust the \(role.rawValue) CA on this machine (\(own.commonName), \
                    \(CAFingerprint.of(own).prefix(23))..., in \(caSet.directory.pki)): only \(trusting) of \(bundles.count) do. They \
                    would reject its certificates. Use the machine that has the cluster's CAs
                    """)
        }
    }
}
