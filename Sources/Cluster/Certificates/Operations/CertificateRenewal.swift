// `covey certs renew` and `covey certs repair`: new keys and certificates, host by host and without a restart. It needs no Raft quorum.

import Advice
import AgentProtocol
import Inventory
import Protobuf
import Rules

package struct CertificateRenewal: Procedure {
    package static let kind = "certs"
    /// The names of members.
    package let arguments: [String]

    package init(_ hosts: [String], _ options: OperationOptions = OperationOptions()) { arguments = hosts }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        let inventory = view.record?.inventory.inventory ?? coordinator.inventory
        try coordinator.environment.certificates?.checkHasCAs(of: inventory)
        if Self.newOwnCAs(inventory, view, coordinator.environment).isEmpty {
            try CertificateProvisioner.checkCanProvision(arguments, appliesOwnCAs: true, inventory, view, coordinator.environment)
        }
        try Self.checkNoStepIsSkipped(inventory, view, coordinator.environment)
        if inventory.engine.binary != nil { try await Self.checkEtcdHasLoadedOwnCAs(inventory, view, coordinator) }
        guard inventory.clientCA.files != nil, let issuer = coordinator.environment.certificates, let ca = issuer.fingerprint(.client)
        else { return Proposal() }
        let trusted = try issuer.trustedFingerprints(.client)
        // What the last step would refuse must be refused before the first.
        _ = try issuer.connectorUpdate(inventory, view.record?.content)
        try RootLimitsCheck.run(inventory, coordinator.environment)
        // The given view may lack the members' clients.
        var detailed = view
        detailed.members = await coordinator.reader.probeMembers(isDetailed: true).members
        guard let applications = Applications(detailed, now: coordinator.environment.runtime.now) else { return Proposal() }
        return Proposal(impact: Impact(losses: applications.losses(ifIssuedBy: ca, trusting: trusted)))
    }

    /// Hosts are renewed one by one, so the first must go on trusting the certificates of the others.
    private static func checkNoStepIsSkipped(_ inventory: Inventory, _ view: ClusterView, _ environment: Environment) throws(OperationError)
    {
        for role in CARole.allCases {
            guard let files = role.settings(inventory).files, let own = try environment.certificates?.trustedFingerprints(role) else {
                continue
            }
            let bundles = VoterBundles(role, view).digests
            let subjects = try environment.certificates?.trustedSubjects(role) ?? []
            let behind = bundles.filter { host, digests in
                // With etcd, a bundle can arrive long before the certificates of its first CA.
                let held = view.agents[host]?.intermediates.first { $0.name == role.rawValue && $0.problem.isEmpty }
                return (!own.contains(digests[0]) || held.map { !subjects.contains($0.issuer) } == true)
                    && CertificateProvisioner.hasValidCertificates(host, view)
            }
            // A member that has missed steps must be able to follow the others.
            guard let host = behind.keys.min(), !bundles.values.contains(own) else { continue }
            throw OperationError(
                .refused,
                text: "CERT: \(files.certificate) lacks the \(role.rawValue) CA that \(host) has its certificates from. Append that CA "
                    + "(it is in /etc/covey/\(inventory.name)/tls/\(role.bundle) on \(host)), and run the command again. "
                    + "Remove it from the file only after that: docs/how-to/use-your-own-ca.md")
        }
    }

    /// etcd reads a bundle only at its start, and until then rejects the certificates of a CA that has been added to it.
    private static func checkEtcdHasLoadedOwnCAs(_ inventory: Inventory, _ view: ClusterView, _ coordinator: Coordinator)
        async throws(OperationError)
    {
        for role in CARole.allCases where role.settings(inventory).files != nil {
            guard let own = coordinator.environment.certificates?.fingerprint(role) else { continue }
            let switching = VoterBundles(role, view).digests.filter { $0.value.count > 1 && $0.value.contains(own) }.keys
            // A host whose certificates are invalid cannot probe its port.
            for host in switching.sorted() where CertificateProvisioner.hasValidCertificates(host, view) {
                try await checkEtcdHasLoaded(own, role, on: host, coordinator)
            }
        }
    }

    static func checkEtcdHasLoaded(_ ca: String, _ role: CARole, on host: String, _ coordinator: Coordinator) async throws(OperationError) {
        let request = AgentPB.GetTrustedCAsRequest(role: role.rawValue)
        let cas: AgentPB.TrustedCAs = try await coordinator.agents.call(host, RPC.Agent.getTrustedCAs, request)
        guard let name = zip(cas.trustedFingerprints, cas.trusts?.names ?? []).first(where: { $0.0 == ca })?.1,
            let accepted = cas.accepts?.names, !accepted.isEmpty, !accepted.contains(name)
        else { return }
        throw OperationError(
            .refused, text: "CERT: etcd on \(host) has not loaded the CA \(name) yet. First run: \(Remedy.restart(host: nil))")
    }

    /// Only in mode `files` does a renewal give members another bundle, so the user's CAs must have left it before the mode changes.
    static func checkOwnCAsAreRetired(for target: Inventory, _ view: ClusterView, _ environment: Environment) throws(OperationError) {
        guard let record = view.record, let voters = record.activeMembership?.voters else { return }
        for role in CARole.issuedByCovey(target) where role.settings(target).files == nil {
            guard let path = role.settings(record.inventory.inventory).files?.certificate else { continue }
            let own = try environment.certificates?.trustedFingerprints(role) ?? []
            let bundles = voters.map { view.agents[$0.name].map { role == .client ? $0.clientTrustDigests : $0.peerTrustDigests } }
            guard bundles.contains(where: { $0?.allSatisfy(own.contains) != true }) else { continue }
            throw OperationError(
                .refused,
                text: "CERT: members may still trust a \(role.rawValue) CA from \(path). Keep mode files for spec.tls.\(role.rawValue)CA, "
                    + "until you have rotated to Covey's CA alone on all of them: docs/how-to/use-your-own-ca.md")
        }
    }

    /// The user's CAs that the members do not trust yet, and whose bundle has another one. If the old key is lost, the new CA has to come
    /// first in the bundle from the start. A host refuses a bundle under which its own certificates would be invalid.
    private static func newOwnCAs(_ inventory: Inventory, _ view: ClusterView, _ environment: Environment) -> [(CARole, [UInt8])] {
        guard let issuer = environment.certificates else { return [] }
        return CertificateProvisioner.untrustedCAs(of: issuer, inventory, view).map { ($0, issuer.bundle($0)) }.filter { role, bundle in
            role.settings(inventory).files != nil && bundle.ranges(of: "BEGIN CERTIFICATE".utf8).count > 1
        }
    }

    package func phases(_ operation: OpenOperation) async -> [Phase] {
        let provisioner = CertificateProvisioner(operation)
        let view = await operation.observe(.hosts)
        // A dead member cannot be replaced until the others trust the new CA.
        let reachable = operation.voters.filter { view.agents[$0] != nil }
        let trust = Self.newOwnCAs(operation.inventory, view, operation.environment).map { role, bundle in
            Phase("trust", "the new \(role.rawValue) CA is trusted on \(reachable.joined(separator: ", "))") {
                for host in reachable { try await provisioner.trust(bundle, for: CAKind(role), on: host) }
                for host in operation.voters where !reachable.contains(host) {
                    operation.console.log(host, "! unreachable. If it returns, run: \(Remedy.renewCertificates(host: host))")
                }
            }
        }
        if !trust.isEmpty, operation.inventory.engine.binary != nil {
            let next = "\(Remedy.restart(host: nil)), and then \(Remedy.renewCertificates(host: nil)) again"
            return trust + [
                .unlisted { operation.console.log("! NOTHING WAS RENEWED, because etcd reads CAs only at its start. Run \(next)") }
            ]
        }
        let renewals = arguments.map { host in
            Phase("renew \(host)", "the new certificates are in place") {
                try await provisioner.provision([host], isForced: true)
                try await provisioner.updateOwnCABundles(on: host)
                try await provisioner.verifyServedCertificates(host)
            }
        }
        let warning = Phase.unlisted {
            guard operation.inventory.engine.binary != nil else { return }
            let removesCA = try CARole.allCases.contains { role in
                guard role.settings(operation.inventory).files != nil,
                    let own = try operation.environment.certificates?.trustedFingerprints(role)
                else { return false }
                return VoterBundles(role, view).digests.values.contains { !$0.allSatisfy(own.contains) }
            }
            guard removesCA else { return }
            operation.console.log("! etcd STILL ACCEPTS the CAs that you have removed, until you run: \(Remedy.restart(host: nil))")
        }
        return trust + renewals + [
            warning,
            .unlisted { try await provisioner.updateIntermediatesOfSpares() },
            // Their own CA may have been rotated.
            .unlisted { try await ConnectorSteps(operation).certifyAndWait() },
            .unlisted { try await Self.shrinkOversizedRecord(operation) },
        ]
    }

    /// Expired certificates are listed for the sake of connections that outlast them. Another cluster with the same CA may have such a
    /// connection unseen, so they are forgotten only if that is necessary.
    private static func shrinkOversizedRecord(_ operation: OpenOperation) async throws(OperationError) {
        guard operation.coordinator.reader.record?.isTooLargeForAgents == true else { return }
        let view = await operation.probeMembers(isDetailed: true)
        let now = operation.runtime.now
        var connected: Set<String> = []
        // Only a restart ends the connections of etcd.
        for name in operation.inventory.engine == .covey ? view.ledger?.members.map(\.name) ?? [] : [] {
            guard let open = view.members[name]?.clients?.entries.filter({ $0.age == 0 }), open.count < AgentPB.SeenClients.entriesMax
            else { return operation.console.log(name, "! does not list all of its clients, so no expired certificate is forgotten") }
            connected.formUnion(open.map(\.serial))
        }
        let byHolder = Dictionary(grouping: operation.record.credentials) { [$0.owner, $0.connector, $0.passwordHash] }
        let earlier = byHolder.values.flatMap { $0.dropLast() } + operation.record.revokedFromApplications.dropLast()
        let unused = Set(earlier.filter { $0.notAfter < now - 3_600 }.map(\.serial)).subtracting(connected)
        try await operation.commit { record in
            record.issued.removeAll { unused.contains($0.serial) }
            record.revoked.removeAll { unused.contains($0.serial) }
        }
        operation.console.log("the cluster record was too large, and no longer lists \(unused.count) expired certificates")
    }
}
