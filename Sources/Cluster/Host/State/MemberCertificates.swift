// The certificates of this host's member, and how new ones replace them: a new folder, one renamed link, a proof that the ports
// show them, and a way back. Keys are made here and never leave the host.

import Certificates
import Crypto
import GRPC
import Glibc
import Inventory
import JSON
import Linux
import Planner
import Primitives
import Protobuf

/// One certificate on the disk.
package struct MemberCertificateState: Sendable {
    package var kind: CertificateKind
    var certificate: Certificate?
    /// Why the certificate cannot be used; nil when it can.
    package var problem: String?
    package var age: RenewalRules.CertificateAge
    /// Seconds since 1970.
    var due: Int64
    var begins: Int64
    /// The agents that can issue a new one.
    package var issuerHosts: [String]
    /// The folder into which others put the certificate; nil when the cluster issues it.
    var directory: String?
    /// There is a new, valid certificate besides the one in use.
    var hasExternalUpdate = false
    /// Why the new certificate cannot be used.
    var refusal: String?
}

/// A renewal of the member's certificates that is about to begin.
package struct RenewalRequest: Sendable {
    package var cluster: String
    package var kinds: [CertificateKind]
    /// In the order they are asked.
    package var issuerHosts: [Inventory.Host]
    package var inventory: Inventory
    /// Seconds until another attempt, when this one fails.
    package var retrySeconds: Int64

    package init(cluster: String, kinds: [CertificateKind], issuerHosts: [Inventory.Host], inventory: Inventory, retrySeconds: Int64) {
        self.cluster = cluster
        self.kinds = kinds
        self.issuerHosts = issuerHosts
        self.inventory = inventory
        self.retrySeconds = retrySeconds
    }
}

/// Recorded before the switch, so that after a crash the proof can be made up for.
package struct PendingRenewal: Sendable, Equatable {
    package var cluster: String
    /// The names of the folders; the old one is empty when there was none.
    var old: String
    var new: String
    /// The serial numbers that the ports must show, by kind.
    package var serials: [String: String]

    init(cluster: String, old: String, new: String, serials: [String: String]) {
        self.cluster = cluster
        self.old = old
        self.new = new
        self.serials = serials
    }

    init?(_ json: JSONValue) {
        guard let cluster = json["cluster"]?.string, let old = json["old"]?.string, let new = json["new"]?.string,
            let serials = json["serials"]?.members
        else { return nil }
        self.init(cluster: cluster, old: old, new: new, serials: [:])
        for serial in serials { self.serials[serial.name] = serial.value.string }
    }

    var json: JSONValue {
        .object([
            .init("cluster", .string(cluster)), .init("old", .string(old)), .init("new", .string(new)),
            .init("serials", .object(serials.sorted { $0.key < $1.key }.map { .init($0.key, .string($0.value)) })),
        ])
    }
}

package struct MemberCertificates: HostedClusterComponent {
    let hosted: HostedCluster

    package func leaves(_ inventory: Inventory) -> [MemberCertificateState] {
        guard let me = inventory.hosts.first(where: { $0.name == host.name }) else { return [] }
        let rules = RenewalRules(inventory, host.name)
        let directory = directories.tls(cluster)
        let revoked = Set(hostState.fileErrors.reporting(else: []) { try hosted.revocations.all() }.map(\.serial))
        var all = CertificateKind.inUse(inventory).map { kind in
            // A certificate that cannot be read counts as missing; `problem` says so.
            let chain = (try? Certificate.load("\(directory)/\(kind.rawValue).crt")) ?? []
            let trusted = (try? Certificate.load("\(directory)/\(kind.ca.bundle)")) ?? []
            let key = try? PrivateKey.load("\(directory)/\(kind.rawValue).key")
            var problem = kind.problem(chain, key, trusted: trusted, me, inventory, now: now)
            if problem == nil && key == nil { problem = "has no private key on this host" }
            if problem == nil, let leaf = chain.first, revoked.contains(Hexadecimal.encode(leaf.serial)) { problem = "was revoked" }
            let (first, last) = (chain.first?.notBefore ?? 0, chain.first?.notAfter ?? 0)
            return MemberCertificateState(
                kind: kind, certificate: chain.first, problem: problem, age: rules.age(first, last, now: now),
                due: rules.due(first, last), begins: rules.begins(first, last, serial: chain.first?.serial ?? []),
                issuerHosts: kind.ca.settings(inventory).issuers)
        }
        for index in all.indices {
            let kind = all[index].kind
            guard let outside = ExternalCertificate.directory(kind, inventory) else { continue }
            all[index].directory = outside
            do throws(ExternalCertificate.Refusal) {
                let given = try ExternalCertificate(kind, me, inventory, root: directories.root, now: now)
                all[index].hasExternalUpdate = given.differs(kind, than: directory)
            } catch { all[index].refusal = error.description }
        }
        // They share a bundle, so either all of them are replaced or none.
        for role in CARole.allCases where all.contains(where: { $0.kind.ca == role && $0.refusal != nil }) {
            for index in all.indices where all[index].kind.ca == role { all[index].hasExternalUpdate = false }
        }
        return all
    }

    /// Copies certificates that others have put on this host. Problems are reported before anything is changed.
    package func importExternal(
        _ kinds: [CertificateKind], _ inventory: Inventory, into next: String
    ) throws(GRPCStatus) {
        guard let me = inventory.hosts.first(where: { $0.name == host.name }) else {
            throw GRPCStatus(.failedPrecondition, "\(host.name) is not in the inventory")
        }
        for kind in kinds where ExternalCertificate.directory(kind, inventory) != nil {
            try perform { () throws(ExternalCertificate.Refusal) in
                let given = try ExternalCertificate(kind, me, inventory, root: directories.root, now: now)
                do throws(PKIError) { try given.write(kind, to: next) } catch { throw ExternalCertificate.Refusal(description: "\(error)") }
            }
        }
    }

    /// Only members have certificates. Other hosts may have old ones, which nobody renews.
    private func memberInventory() -> Inventory? {
        // Whoever orders a step is told that the ledger cannot be read.
        guard let ledger = try? hosted.records.ledger(), ledger.state == .active,
            ledger.members.contains(where: { $0.name == host.name })
        else { return nil }
        return hosted.inventory
    }

    /// For the status line. The journal is told when it gets better or worse.
    package func expiryStatus() -> CertificateExpiryWarning? {
        guard let inventory = memberInventory() else { return nil }
        let leaves = leaves(inventory)
        let ages = leaves.compactMap { leaf in
            leaf.certificate.map { (name: leaf.kind.rawValue, age: leaf.age, left: $0.secondsLeft(now: now)) }
        }
        let state = hosted.renewal
        var warning = CertificateExpiryWarning(
            ages, renewsItself: leaves.allSatisfy { !$0.issuerHosts.isEmpty }, failure: state.failure, host.name,
            given: Dictionary(uniqueKeysWithValues: leaves.compactMap { leaf in leaf.directory.map { (leaf.kind.rawValue, $0) } }))
        if warning.level == .good, let refusal = leaves.compactMap(\.refusal).first {
            (warning.level, warning.text) = (.warn, "externally issued certificates were rejected: \(refusal)")
        }
        if warning.level != state.loggedLevel {
            hosted.renewal.loggedLevel = warning.level
            emit(.certificatesAge(warning))
        }
        return warning
    }

    func describe(_ seen: inout AgentPB.ObserveResponse) {
        guard let inventory = memberInventory() else { return }
        let leaves = leaves(inventory)
        if leaves.isEmpty { return }
        let failure = leaves.compactMap(\.refusal).first ?? hosted.renewal.failure
        seen.renewal = failure.map { "failed: \($0)" } ?? renewalSchedule(leaves)
        seen.isRenewalFailing = failure != nil
    }

    /// Says when the certificates will be renewed, for people.
    private func renewalSchedule(_ leaves: [MemberCertificateState]) -> String {
        if leaves.allSatisfy({ $0.directory != nil }) { return "external" }
        guard leaves.allSatisfy({ !$0.issuerHosts.isEmpty || $0.directory != nil }) else { return "manual: covey certs renew \(host.name)" }
        let next = leaves.filter { $0.directory == nil }.map(\.begins).min() ?? now
        return next > now ? "automatically in \(CertificateExpiryWarning.span(next - now))" : "automatically, now"
    }

    /// The renewal that is due now; nil when there is none.
    package func dueRenewal() -> RenewalRequest? {
        guard let inventory = memberInventory(), now >= hosted.renewal.nextTry else { return nil }
        let leaves = leaves(inventory)
        let all = leaves.filter { !$0.issuerHosts.isEmpty }
        let isBusy = hosted.records.isBusy
        let rules = RenewalRules(inventory, host.name)
        let due = all.filter { leaf in
            (leaf.problem != nil || now >= leaf.begins) && rules.mayBegin(leaf.age, isBusy: isBusy)
        }
        let arrived = leaves.filter { $0.hasExternalUpdate && rules.mayBegin($0.age, isBusy: isBusy) }.map(\.kind)
        guard !due.isEmpty || !arrived.isEmpty else { return nil }
        let names = Set(all.flatMap(\.issuerHosts))
        let first = all.first?.issuerHosts ?? []
        return RenewalRequest(
            cluster: cluster, kinds: (due.isEmpty ? [] : all.map(\.kind)) + arrived,
            issuerHosts: first.compactMap { name in inventory.hosts.first { $0.name == name } }
                + inventory.hosts.filter { names.contains($0.name) && !first.contains($0.name) },
            inventory: inventory, retrySeconds: max(20, min(300, rules.lifetime / 50)))
    }

    /// Makes new keys in a folder of their own.
    package func beginRenewal(_ request: RenewalRequest) throws(GRPCStatus) -> [AgentPB.SigningRequestFile] {
        let directory = directories.renewedTLS(request.cluster)
        try recordRenewal(.intent, request.kinds.map(\.rawValue).joined(separator: ", "))
        try hosted.generations.remove(directory)
        try perform { () throws(SystemError) in try FileSystem.makeDirectories(directory, mode: 0o750) }
        try importExternal(request.kinds, request.inventory, into: directory)
        return try perform { () throws(PKIError) in
            var requests: [AgentPB.SigningRequestFile] = []
            for kind in request.kinds where ExternalCertificate.directory(kind, request.inventory) == nil {
                let key = try PrivateKey.generate()
                try PKIFileSystem.write(key.pem, to: "\(directory)/\(kind.rawValue).key", mode: 0o600)
                let csr = try CertificateSigningRequest.create(key: key, commonName: host.name)
                requests.append(AgentPB.SigningRequestFile(name: kind.rawValue, pem: csr.pem))
            }
            return requests
        }
    }

    /// Checks the received certificates and switches to them. They must be valid under the bundle that is trusted now. `trusted`:
    /// the bundle, for a host that has none yet.
    package func activateCertificates(
        _ request: RenewalRequest, _ issued: [AgentPB.CertificateFile], trusted: [AgentPB.CertificateFile] = []
    ) throws(GRPCStatus) -> PendingRenewal {
        guard let me = request.inventory.hosts.first(where: { $0.name == host.name }) else {
            throw GRPCStatus(.failedPrecondition, "\(host.name) is not in the inventory")
        }
        let (current, next) = (directories.tls(request.cluster), directories.renewedTLS(request.cluster))
        var serials: [String: String] = [:]
        try perform { () throws(PKIError) in
            for role in CARole.inUse(request.inventory) {
                // These came together with certificates that others have made.
                let isGiven = request.kinds.contains { $0.ca == role && ExternalCertificate.directory($0, request.inventory) != nil }
                if isGiven { continue }
                var bundle = trusted.first { "\($0.name).crt" == role.bundle }?.pem ?? []
                if bundle.isEmpty { bundle = try PKIFileSystem.read("\(current)/\(role.bundle)") }
                try PKIFileSystem.write(bundle, to: "\(next)/\(role.bundle)", mode: 0o644)
            }
            for kind in CertificateKind.inUse(request.inventory) {
                let name = kind.rawValue
                guard request.kinds.contains(kind) else {
                    try PKIFileSystem.write(
                        try PKIFileSystem.read("\(current)/\(name).crt"), to: "\(next)/\(name).crt", mode: 0o644)
                    try PKIFileSystem.write(
                        try PKIFileSystem.read("\(current)/\(name).key"), to: "\(next)/\(name).key", mode: 0o600)
                    continue
                }
                let isGiven = ExternalCertificate.directory(kind, request.inventory) != nil
                guard let pem = isGiven ? try PKIFileSystem.read("\(next)/\(name).crt") : issued.first(where: { $0.name == name })?.pem
                else { throw PKIError.library(what: name, reason: "was not issued") }
                let chain = try Certificate.chain(pem: pem, source: name)
                let trusted = try Certificate.load("\(next)/\(kind.ca.bundle)")
                let key = try PrivateKey.load("\(next)/\(name).key")
                if let problem = kind.problem(chain, key, trusted: trusted, me, request.inventory, now: now) {
                    throw PKIError.library(what: "the new certificate \(name)", reason: problem)
                }
                try PKIFileSystem.write(pem, to: "\(next)/\(name).crt", mode: 0o644)
                serials[name] = Hexadecimal.encode(chain[0].serial)
            }
        }
        try hosted.generations.chownAllToServer(next)
        let old = try perform { try FileSystem.linkTarget(current) }
        let new = hosted.generations.newGenerationName(serials.values.sorted().first ?? "")
        let proof = PendingRenewal(cluster: request.cluster, old: old, new: new, serials: serials)
        try perform { () throws(SystemError) in
            try FileSystem.write(
                Array(proof.json.text().utf8), to: directories.pendingRenewalFile(request.cluster), mode: 0o600)
        }
        try perform { () throws(SystemError) in try FileSystem.syncParent(of: directories.pendingRenewalFile(request.cluster)) }
        try hosted.generations.activate(new, from: next)
        hostState.crashPoint("renewal/switched")
        return proof
    }

    /// A switch that has not been proven yet.
    package func pendingRenewal() -> PendingRenewal? {
        let path = directories.pendingRenewalFile(cluster)
        return hostState.fileErrors.reporting(else: nil) {
            guard let bytes = try FileSystem.readIfExists(path) else { return nil }
            guard let json = try? JSONValue(parsing: bytes), let proof = PendingRenewal(json),
                try FileSystem.linkTarget(directories.tls(cluster)) == proof.new
            else {
                // The switch did not happen, or somebody has switched again, so there is nothing to prove.
                try FileSystem.remove(path)
                return nil
            }
            return proof
        }
    }

    /// `failure` is nil when the ports show the new certificates.
    package func endRenewal(_ proof: PendingRenewal, _ evidence: String, failure: String?) throws(GRPCStatus) {
        let link = directories.tls(proof.cluster)
        if let failure {
            let isBack = !proof.old.isEmpty && hostState.linkTarget(link) == proof.new
            if isBack { try hostState.pointLink(link, to: proof.old) }
            hostState.fileErrors.reporting { try FileSystem.remove(directories.pendingRenewalFile(proof.cluster)) }
            throw GRPCStatus(
                .failedPrecondition, failure + (isBack ? "; the previous certificates were restored" : ""))
        }
        hostState.fileErrors.reporting { try FileSystem.remove(directories.pendingRenewalFile(proof.cluster)) }
        hosted.renewal.failure = nil
        try recordRenewal(.done, evidence)
        emit(.certificatesRenewed(evidence))
        hosted.generations.removeOld()
    }

    package func renewalFailed(_ reason: String, retrySeconds: Int64, isWaiting: Bool) {
        hosted.renewal.nextTry = now + retrySeconds
        // Waiting for another host's turn is not a failure.
        if isWaiting { return }
        let before = hosted.renewal.failure
        hosted.renewal.failure = reason
        // The step journal may be what fails; the system's journal is told in any case.
        try? recordRenewal(.failed, reason)
        guard before != reason else { return }
        emit(.certificatesNotRenewed(reason))
    }

    private func recordRenewal(
        _ phase: StepJournal.Record.Phase, _ evidence: String
    ) throws(GRPCStatus) {
        try hosted.records.appendToJournal(
            .init(
                operation: "renewal", epoch: hostState.lastOperation(cluster)?.epoch ?? 0, step: "renewal", phase: phase,
                evidence: evidence))
    }

    func states(_ inventory: Inventory?) -> [AgentPB.CertificateState] {
        guard let inventory, FileSystem.mayExist(directories.tls(cluster)) else { return [] }
        return leaves(inventory).map { leaf in
            var state = AgentPB.CertificateState(
                name: leaf.kind.rawValue, problem: leaf.problem ?? "", due: leaf.due, isExternal: leaf.directory != nil)
            guard let certificate = leaf.certificate else { return state }
            state.serial = Hexadecimal.encode(certificate.serial)
            state.issuer = certificate.issuer
            state.notBefore = certificate.notBefore
            state.notAfter = certificate.notAfter
            state.fingerprint = Hexadecimal.encode(certificate.fingerprint)
            return state
        }
    }
}

/// What a running agent remembers about renewals.
package struct RenewalState: Sendable {
    var nextTry: Int64 = 0
    package var failure: String?
    var loggedLevel = CertificateExpiryWarning.Level.good
}
