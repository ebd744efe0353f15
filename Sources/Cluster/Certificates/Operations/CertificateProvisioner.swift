// Gives hosts their certificates. By default each host gets intermediate CAs that are constrained to its own names, and then issues and
// renews its certificates itself. Whatever is issued is committed to the record before a host receives it, so any operator can revoke it.

import Advice
import AgentProtocol
import Inventory
import Protobuf
import Rules

package struct CertificateProvisioner: Sendable {
    private let operation: OpenOperation
    private var inventory: Inventory { operation.inventory }

    package init(_ operation: OpenOperation) { self.operation = operation }

    /// Refuses in advance what `provision` would refuse in the middle of an operation.
    package static func checkCanProvision(
        _ hosts: [String], isForced: Bool = true, appliesOwnCAs: Bool = false, _ inventory: Inventory, _ view: ClusterView,
        _ environment: Environment
    ) throws(OperationError) {
        guard !CARole.issuedByCovey(inventory).isEmpty else { return }
        for host in hosts where inventory.renewsOnHosts && (isForced || !hasValidCertificates(host, view)) {
            if let refusal = clockRefusal(of: host, view, environment) { throw refusal }
        }
        let revoked = try environment.certificates?.revoked() ?? []
        let pending = appliesOwnCAs ? .none : try pendingOwnCAs(inventory, view, environment)
        let missing = missingIntermediates(hosts, inventory, view, view.record?.content, alsoRevoked: revoked, pending, environment)
        guard let host = inventory.renewsOnHosts ? missing.first?.host : hosts.first else { return }
        // A renewal is possible only for the CA files of the inventory in effect.
        if let current = view.record?.inventory.inventory {
            try pending.checkCanIssue(missing.map(\.role).filter { $0.settings(current) != $0.settings(inventory) })
        }
        let issuer = try issuer(for: host, inventory, view, environment)
        try pending.checkCanIssue(inventory.renewsOnHosts ? missing.map(\.role) : CARole.allCases)
        if inventory.renewsOnHosts { for role in missing.map(\.role) { try issuer.checkAllowsIntermediates(role) } }
    }

    /// The plan of a takeover names what its CAs do to applications.
    private static func pendingOwnCAs(_ inventory: Inventory, _ view: ClusterView, _ environment: Environment) throws(OperationError)
        -> PendingOwnCAs
    {
        try PendingOwnCAs(inventory, view, environment).without(CARole.takenOver(by: inventory, from: view.record?.content))
    }

    /// The plans of renewals and recoveries name what the changes do to applications.
    private func pendingOwnCAs(_ view: ClusterView) throws(OperationError) -> PendingOwnCAs {
        let open = operation.record.openOperation
        return open?.kind == CertificateRenewal.kind || open?.isRecovery == true
            ? .none : try Self.pendingOwnCAs(inventory, view, operation.environment)
    }

    /// Whether the host cannot get its certificates without the key of a CA.
    static func needsIssuer(_ host: String, _ inventory: Inventory, _ view: ClusterView, _ environment: Environment) -> Bool {
        !inventory.renewsOnHosts || !missingIntermediates([host], inventory, view, view.record?.content, .none, environment).isEmpty
    }

    private static func missingIntermediates(
        _ hosts: [String], _ inventory: Inventory, _ view: ClusterView, _ record: ClusterRecord?,
        alsoRevoked: [AgentPB.IssuedCertificate] = [], _ pending: PendingOwnCAs, _ environment: Environment
    ) -> [(host: String, role: CARole)] {
        let ofOtherMachines = (record?.issued ?? []).filter { $0.isOfMember && !inventory.hosts.contains(where: $0.wasIssued) }
        let unusable = Set(((record?.revoked ?? []) + alsoRevoked + ofOtherMachines).map(\.serial))
        return hosts.flatMap { host in CARole.issuedByCovey(inventory).map { (host, $0) } }.filter { host, role in
            let held = view.agents[host]?.intermediates.first {
                $0.name == role.rawValue && $0.problem.isEmpty && !unusable.contains($0.serial)
            }
            guard let held, !VoterBundles.differ(from: held, on: host, view) else { return true }
            guard let issuer = environment.certificates, pending.paths[role] == nil else { return false }
            return !issuer.isCurrent(held, role) || held.hasOutdatedConstraints && issuer.lostCAs.isEmpty
        }
    }

    /// `isForced` replaces certificates that are still valid.
    package func provision(_ hosts: [String], isForced: Bool = false) async throws(OperationError) {
        guard !CARole.inUse(inventory).isEmpty else { return }
        guard inventory.renewsOnHosts || CARole.issuedByCovey(inventory).isEmpty else { return try await issueLeaves(hosts) }
        let renewed = try await installIntermediates(hosts)
        let view = await operation.observe(.hosts)
        let mayCallIssuer = CARole.issuedByCovey(inventory) != CARole.inUse(inventory)
        try await hosts.concurrently { host in
            if let refusal = Self.clockRefusal(of: host, view, operation.environment) {
                guard !isForced, !renewed.contains(host), Self.hasValidCertificates(host, view) else { throw refusal }
                return
            }
            try await operation.step("certificates", on: host, RPC.Agent.obtainCertificates, seconds: mayCallIssuer ? 120 : 30) {
                AgentPB.ObtainCertificatesRequest(header: $0, isForced: isForced || renewed.contains(host))
            }
        }
    }

    @discardableResult
    package func trust(_ bundle: [UInt8], for role: CAKind, on host: String) async throws(OperationError) -> AgentPB.StepResponse {
        try await operation.step("trust", on: host, RPC.Agent.trustCAs, seconds: 30) {
            AgentPB.TrustCAsRequest(header: $0, role: role.rawValue, bundle: bundle)
        }
    }

    /// In mode `files` the user edits the bundle, which otherwise reaches a host only together with a new intermediate CA.
    func updateOwnCABundles(on host: String) async throws(OperationError) {
        guard inventory.renewsOnHosts, let issuer = operation.environment.certificates else { return }
        for role in CARole.allCases where role.settings(inventory).files != nil {
            try await trust(issuer.bundle(role), for: CAKind(role), on: host)
            guard inventory.engine.binary != nil else { continue }
            let restart = Remedy.restart(host: host).command(file: operation.coordinator.file)
            operation.console.log(host, "etcd reads CAs only at its start. If you changed the \(role.rawValue) CA bundle, run: \(restart)")
        }
    }

    /// Installs the intermediate CAs that are missing, revoked, outdated or for another address, and returns the hosts that got one.
    @discardableResult
    package func installIntermediates(_ hosts: [String]) async throws(OperationError) -> Set<String> {
        guard inventory.renewsOnHosts else { return [] }
        let view = await operation.observe(.hosts)
        if let host = hosts.first(where: { view.agents[$0] == nil }) {
            throw OperationError(text: view.unreachable[host] ?? "\(host) is unreachable", cause: .unreachable)
        }
        let pending = try pendingOwnCAs(view)
        let missing = Self.missingIntermediates(hosts, inventory, view, operation.record, pending, operation.environment)
        guard let first = missing.first else { return [] }
        let issuer = try Self.issuer(for: first.host, inventory, view, operation.environment)
        try pending.checkCanIssue(missing.map(\.role))
        try await revokeCertificatesOfFormerMachines(hosts, view)
        let requests = try await missing.concurrently { host, role in
            try await operation.step(
                "ca-key", on: host, RPC.Agent.generateCAKey, returning: AgentPB.SigningRequestFile.self, changesHost: false
            ) {
                AgentPB.GenerateCAKeyRequest(header: $0, role: role.rawValue)
            }.pem
        }
        var issued: [CertificateIssuer.Issued] = []
        for ((host, role), request) in zip(missing, requests) {
            issued.append(try issuer.issueIntermediate(role, to: try operation.host(host), inventory, request: request))
        }
        let entries = issued.map(\.entry)
        try await operation.commit { $0.issued += entries }
        try await Array(zip(missing, issued.map(\.pem))).concurrently { wanted, pem in
            try await operation.step("install-ca", on: wanted.host, RPC.Agent.installCA) {
                AgentPB.InstallCARequest(header: $0, role: wanted.role.rawValue, pem: pem, bundle: issuer.bundle(wanted.role))
            }
        }
        return Set(missing.map(\.host))
    }

    /// A host that has none of the certificates that were issued to it has been reinstalled or exchanged, and its former disk has them.
    /// This must precede the issuing of new ones, after which nothing distinguishes the two machines.
    func revokeCertificatesOfFormerMachines(_ hosts: [String], _ view: ClusterView) async throws(OperationError) {
        guard let issuer = operation.environment.certificates else { return }
        let empty = inventory.hosts.filter { host in
            guard hosts.contains(host.name), let agent = view.agents[host.name] else { return false }
            return agent.unit?.active != "active" && (agent.intermediates + agent.certificates).allSatisfy(\.serial.isEmpty)
        }
        let revoked = Set(operation.record.revoked.map(\.serial))
        let former = (operation.record.issued + (try issuer.issued())).filter {
            $0.isOfMember && !revoked.contains($0.serial) && empty.contains(where: $0.wasIssued)
        }
        guard !former.isEmpty else { return }
        try await operation.commit { [now = operation.runtime.now] in $0.revoke(former, now: now) }
        for host in Set(former.map(\.owner)).sorted() {
            operation.console.log(host, "it no longer has its earlier certificates, so they were revoked")
        }
    }

    /// Gives the spares their intermediate CAs, if agents or operators without the CA keys may have to put members on them.
    package func prepareSpares() async {
        let record = operation.record
        guard record.activeMembership != nil, inventory.maintenance.replacesMembers || record.hasOperatorsWithoutCAs else { return }
        // A host that an operator has removed is trusted again only by `covey certs distribute-cas`.
        func wasRemoved(_ host: Inventory.Host) -> Bool { record.revoked.contains { $0.isOfMember && $0.wasIssued(to: host) } }
        for host in inventory.hosts where host.role == .spare && !wasRemoved(host) {
            do throws(OperationError) { try await installIntermediates([host.name]) } catch {
                operation.console.log(host.name, "! it cannot replace a member yet: \(error.text). Later, run: \(Remedy.distributeCAs)")
            }
        }
    }

    /// Replaces the spares' outdated intermediate CAs, so that no automatic replacement brings one into use.
    func updateIntermediatesOfSpares() async throws(OperationError) {
        guard let issuer = operation.environment.certificates else { return }
        let view = await operation.observe(.hosts)
        let spares = inventory.hosts.filter { $0.role == .spare }.map(\.name).filter { name in
            // The record decides, because a host whose CAs were revoked must not get new ones by what it reports.
            operation.record.issued.contains { $0.owner == name && $0.isOfMember }
                && view.agents[name]?.intermediates.contains { held in
                    let own = CARole(rawValue: held.name).flatMap { $0.settings(inventory).files == nil ? nil : $0 }
                    return held.hasOutdatedConstraints || own.map { !issuer.isCurrent(held, $0) } == true
                } == true
        }
        if !spares.isEmpty { try await installIntermediates(spares) }
    }

    /// For CAs that allow no intermediates: the hosts generate the keys, and this machine issues the certificates.
    private func issueLeaves(_ hosts: [String]) async throws(OperationError) {
        let view = await operation.observe(.hosts)
        let issuer = try Self.issuer(for: hosts.joined(separator: ", "), inventory, view, operation.environment)
        try pendingOwnCAs(view).checkCanIssue(CARole.allCases)
        try await revokeCertificatesOfFormerMachines(hosts, view)
        let kinds = CARole.inUse(inventory).flatMap { $0 == .client ? ["server", "client"] : ["peer"] }
        let bundles = CARole.issuedByCovey(inventory).map { AgentPB.CertificateFile(name: "\($0.rawValue)-ca", pem: issuer.bundle($0)) }
        for host in hosts {
            let response = try await operation.step(
                "keys", on: host, RPC.Agent.requestCertificates, returning: AgentPB.RequestCertificatesResponse.self, changesHost: false
            ) { AgentPB.RequestCertificatesRequest(header: $0, names: kinds) }
            var files: [AgentPB.CertificateFile] = []
            var entries: [AgentPB.IssuedCertificate] = []
            for kind in kinds {
                guard let request = response.requests.first(where: { $0.name == kind }) else { continue }
                let issued = try issuer.issueLeaf(kind, to: try operation.host(host), inventory, request: request.pem)
                files.append(AgentPB.CertificateFile(name: kind, pem: issued.pem))
                entries.append(issued.entry)
            }
            try await operation.commit { [entries, now = operation.runtime.now] record in
                record.issued += entries
                record.revoke([], now: now)
            }
            // Not repeatable, because the first call has already moved the keys.
            try await operation.step("certificates", on: host, RPC.Agent.installCertificates, policy: .once) {
                AgentPB.InstallCertificatesRequest(header: $0, certificates: files, caBundles: bundles)
            }
        }
    }

    static func hasValidCertificates(_ host: String, _ view: ClusterView) -> Bool {
        let held = view.agents[host]?.certificates ?? []
        return !held.isEmpty && held.allSatisfy(\.problem.isEmpty)
    }

    /// Why a host must not issue its own certificates: the rule of automatic renewals, with this machine as one more witness.
    private static func clockRefusal(of host: String, _ view: ClusterView, _ environment: Environment) -> OperationError? {
        let clocks = view.agents.mapValues { $0.wallClock / 1_000_000_000 }
        guard let own = clocks[host] else { return nil }
        let others = clocks.filter { $0.key != host }.map(\.value) + [environment.runtime.now]
        guard let problem = RenewalRules.clockProblem(others.map { own - $0 }) else { return nil }
        let remedy = Remedy.synchronizeClock(host: host)
        guard clocks.count > 1 else {
            return OperationError(
                .refused,
                text:
                    "CLOCK: the clocks of \(host) and of this machine differ by \(CertificateExpiry.span(abs(own - others[0]))), so "
                    + "no certificate can be issued. Synchronize the one that is wrong: \(remedy)")
        }
        return OperationError(
            .refused, text: "CLOCK: \(host) cannot issue certificates, because \(problem): \(remedy.command(file: ""))")
    }

    /// The CAs of this machine, provided that most members trust them. A host with certificates from other CAs would be isolated.
    package static func issuer(for host: String, _ inventory: Inventory, _ view: ClusterView, _ environment: Environment)
        throws(OperationError) -> any CertificateIssuer
    {
        guard let issuer = environment.certificates else {
            throw OperationError(
                .refused,
                text:
                    "\(host) needs certificates from the cluster's CAs, whose keys are not on this machine. Ask a full operator "
                    + "(\(Remedy.show(.operators))), or restore them here: \(Remedy.importRecoveryKit())")
        }
        try issuer.checkHasCAs(of: inventory)
        try environment.checkOwnClock(view)
        // A recovery gives every member the CAs of this machine, which are never ones that the record lists as replaced.
        if view.ledger?.isClosed == true, view.record?.openOperation?.isRecovery == true { return issuer }
        let takenOver = CARole.takenOver(by: inventory, from: view.record?.content)
        guard let role = untrustedCAs(of: issuer, inventory, view).first(where: { !takenOver.contains($0) }) else { return issuer }
        let what =
            "CERT: the members of \(inventory.name) do not trust the \(role.rawValue) CA on this machine "
            + "(sha256:\(issuer.fingerprint(role)?.prefix(16) ?? "")...). Use the machine that has the cluster's current CAs.\n"
        if let path = role.settings(inventory).files?.certificate {
            let voters = view.record?.activeMembership?.voters.map(\.name) ?? []
            let reachable = voters.filter { view.agents[$0] != nil }
            let renew = Remedy.renewCertificates(host: reachable == voters ? nil : reachable.first)
            let advice =
                voters.isMajority(reachable.contains)
                ? "append /etc/covey/\(inventory.name)/tls/\(role.bundle) from a host to \(path), and run: \(renew)"
                : "the cluster must first be recovered with the certificates that its hosts have. Move \(path) aside, repeat this "
                    + "command, and then put the file back."
            throw OperationError(.refused, text: what + "If this CA is to replace that one, " + advice)
        }
        throw OperationError(
            .refused,
            text: what + "If the hosts were rolled back, run \(Remedy.apply), and then: \(Remedy.rotateCA(role: role.rawValue))\n"
                + "If it is lost and no recovery kit has them, move the state directory aside and run: "
                + "\(Remedy.enroll(host: nil, .reclaiming))")
    }

    /// The roles whose CA on this machine most members do not trust.
    static func untrustedCAs(of issuer: any CertificateIssuer, _ inventory: Inventory, _ view: ClusterView) -> [CARole] {
        CARole.issuedByCovey(inventory).filter { role in
            guard let own = issuer.fingerprint(role) else { return false }
            let bundles = VoterBundles(role, view).digests.values
            return bundles.count { $0.contains(own) } * 2 < bundles.count
        }
    }

    /// Commits that this machine's new CA has taken over, before any host gets a certificate from it.
    package func recordRotation(_ role: CARole) async throws(OperationError) {
        guard let (old, new) = try operation.environment.certificates?.rotation(role),
            operation.record.successor(of: old, role.rawValue) != new
        else { return }
        try await operation.commit { $0.replaceCA(role.rawValue, old, with: new) }
    }

    /// The serial numbers of the certificates that a host holds now.
    func serials(of host: String) async throws(OperationError) -> Set<String> {
        let report = try await operation.agents.observe(host, policy: .repeatable)
        return Set((report.intermediates + report.certificates).map(\.serial))
    }

    /// Checks that a running member presents the certificates on its disk, and that it and another member accept each other's.
    package func verifyServedCertificates(_ name: String) async throws(OperationError) {
        let view = await operation.observe(.hosts)
        guard let report = view.agents[name] else { throw OperationError(.stopped, text: "the agent on \(name) is unreachable") }
        if let bad = report.certificates.first(where: { !$0.problem.isEmpty }) {
            throw OperationError(.stopped, text: "\(name): certificate \(bad.name) \(bad.problem)")
        }
        guard report.unit?.active == "active" else {
            return operation.console.log(
                name, "the member is \(report.unit?.active ?? "not known"); it will use the new certificates when it starts")
        }
        let (prober, host) = (ConnectivityProber(operation.agents, inventory), try operation.host(name))
        let wanted = CARole.inUse(inventory).map { role in
            report.certificates.first { $0.name == (role == .client ? "server" : "peer") }?.serial
        }
        try await operation.wait(seconds: 30, "\(name) does not present its new certificate", every: .milliseconds(300)) {
            await prober.probe(from: name, prober.ports(of: host, locally: true)).map(\.handshake.serial) == wanted
        }
        // A member with bad certificates cannot be a witness.
        let witness = inventory.hosts.first { other in
            guard other.name != name, operation.voters.contains(other.name), let agent = view.agents[other.name] else { return false }
            return agent.unit?.active == "active" && agent.certificates.allSatisfy(\.problem.isEmpty)
        }
        guard let witness else { return }
        let there = await prober.probe(from: witness.name, prober.ports(of: host))
        if let failed = (there + (await prober.probe(from: name, prober.ports(of: witness)))).first(where: { !$0.handshake.failure.isEmpty }
        ) {
            throw OperationError(
                .stopped,
                text: "\(failed.from) and \(failed.target.host) do not accept each other's certificates: \(failed.handshake.failure)")
        }
        guard there.map(\.handshake.serial) == wanted else {
            throw OperationError(.stopped, text: "the certificates that \(name) presents to \(witness.name) differ from those on its disk")
        }
    }
}
