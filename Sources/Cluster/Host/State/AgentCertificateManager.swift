// Replaces the agent's own certificate. The key is made here, and a holder's agent or the operator issues the certificate. After
// the switch the agent's own port must show the new one; otherwise the old one is restored.
//
// Two files cannot be renamed at once, and need not be. A reader that finds a key and a certificate that do not match keeps the old
// pair (TLSContext), and the agent repairs what a crash left in between before it serves.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux
import Operations
import Planner
import Primitives
import Protobuf

/// A renewal of the agent's certificate that is about to begin.
package struct AgentRenewalRequest: Sendable {
    package var cluster: String
    /// In the order they are asked.
    package var issuerHosts: [Inventory.Host]
    package var retrySeconds: Int64
}

/// The agent's current identity on disk.
struct AgentCertificateState: Sendable {
    var certificate: Certificate?
    var problem: String?
    var age: RenewalRules.CertificateAge
    /// Seconds.
    var left: Int64
    /// Seconds since 1970.
    var due: Int64
    var begins: Int64
    /// The cluster whose operator enrolled this host, and the hosts that can issue for it.
    var cluster: String
    var issuerHosts: [Inventory.Host]
}

extension AgentPaths {
    /// The key of an enrollment under way.
    package var pendingKey: String { key + ".pending" }
    var nextKey: String { key + ".next" }
    var nextCertificate: String { certificate + ".next" }
    /// The previous key, which is kept for a day.
    var previousKey: String { key + ".previous" }
    var previousCertificate: String { certificate + ".previous" }

    /// Completes a switch that a crash interrupted between two renames. Must come before anything is read.
    package func recoverInterruptedRenewal() {
        // Whoever needs the certificate reports that it cannot be read.
        guard let leaf = try? Certificate.load(certificate).first, let own = try? PrivateKey.load(key), !leaf.belongs(to: own)
        else { return }
        // A renewal switches the key first, an enrollment the certificate.
        if let next = try? Certificate.load(nextCertificate).first, next.belongs(to: own) {
            // If the rename fails, or a crash undoes it, the next start repeats it. Loading the pair reports the mismatch.
            bestEffort {
                try FileSystem.rename(nextCertificate, to: certificate)
                try FileSystem.syncParent(of: certificate)
            }
        } else if let pending = try? PrivateKey.load(pendingKey), leaf.belongs(to: pending) {
            bestEffort {
                try FileSystem.rename(pendingKey, to: key)
                try FileSystem.syncParent(of: key)
            }
        }
    }
}

package struct AgentCertificateManager: HostStateComponent {
    unowned let hostState: HostState

    func state() -> AgentCertificateState {
        // A certificate that cannot be read counts as missing; `problem` says so.
        let chain = (try? Certificate.load(directories.certificate)) ?? []
        let cluster = chain.first?.organizations.first ?? ""
        let inventory = isPlainName(cluster) ? hostState.storedInventory(cluster) : nil
        let rules = AgentIdentity.rules(inventory, host.name)
        let (first, last) = (chain.first?.notBefore ?? 0, chain.first?.notAfter ?? 0)
        let issuerHosts = inventory.map { IntermediateCAKind.agent.issuerHosts($0) } ?? []
        return AgentCertificateState(
            certificate: chain.first,
            problem: AgentIdentity.problem(
                chain, try? PrivateKey.load(directories.key), trusted: (try? Certificate.load(directories.ca)) ?? [], host, now: now),
            age: rules.age(first, last, now: now), left: last - now, due: rules.due(first, last),
            begins: rules.begins(first, last, serial: chain.first?.serial ?? []), cluster: cluster,
            issuerHosts: issuerHosts.compactMap { name in inventory?.hosts.first { $0.name == name } })
    }

    func describe(_ seen: inout AgentPB.ObserveResponse) {
        let own = state()
        seen.agentCertificateNotAfter = own.certificate?.notAfter ?? 0
        seen.agentCertificate = AgentPB.CertificateState(
            name: AgentIdentity.name, serial: own.certificate.map { Hexadecimal.encode($0.serial) } ?? "",
            issuer: own.certificate?.issuer ?? "", notBefore: own.certificate?.notBefore ?? 0,
            notAfter: own.certificate?.notAfter ?? 0,
            fingerprint: own.certificate.map { Hexadecimal.encode($0.fingerprint) } ?? "", problem: own.problem ?? "", due: own.due)
        if let failure = hostState.identityRenewal.failure {
            seen.agentRenewal = "failed: \(failure)"
            seen.isAgentRenewalFailing = true
        } else if own.issuerHosts.isEmpty {
            seen.agentRenewal = "with covey apply"
        } else {
            seen.agentRenewal =
                own.begins > now ? "automatically in \(CertificateExpiryWarning.span(own.begins - now))" : "automatically, now"
        }
    }

    /// For the status line. The journal is told when it gets better or worse.
    package func expiryStatus() -> CertificateExpiryWarning {
        let own = state()
        hostState.fileErrors.reporting { try removeOldIdentity() }
        let warning = CertificateExpiryWarning(identity: own, failure: hostState.identityRenewal.failure, host.name)
        if warning.level != hostState.identityRenewal.loggedLevel {
            hostState.identityRenewal.loggedLevel = warning.level
            HostEvent.identityAge(warning).emit(on: host.name, of: own.cluster)
        }
        return warning
    }

    /// The renewal that is due now; nil when there is none. With an expired certificate nobody would answer, so nobody is asked.
    package func dueRenewal() -> AgentRenewalRequest? {
        guard now >= hostState.identityRenewal.nextTry else { return nil }
        let own = state()
        guard !own.issuerHosts.isEmpty, own.problem == nil, now >= own.begins else { return nil }
        let isBusy = hostState.cluster(own.cluster).records.isBusy
        guard AgentIdentity.rules(hostState.storedInventory(own.cluster), host.name).mayBegin(own.age, isBusy: isBusy),
            let leaf = own.certificate
        else { return nil }
        return AgentRenewalRequest(
            cluster: own.cluster, issuerHosts: own.issuerHosts, retrySeconds: max(20, min(600, (leaf.notAfter - leaf.notBefore) / 50)))
    }

    /// Makes a new key beside the one in use.
    package func createCSR() throws(GRPCStatus) -> AgentPB.SigningRequestFile {
        try perform { () throws(PKIError) in
            let key = try PrivateKey.generate()
            try PKIFileSystem.write(key.pem, to: directories.nextKey, mode: 0o600)
            let csr = try CertificateSigningRequest.create(key: key, commonName: AgentIdentity.commonName(host.name))
            return AgentPB.SigningRequestFile(name: AgentIdentity.name, pem: csr.pem)
        }
    }

    /// Checks the received certificate against the authority that this host trusts, switches to it, and checks that the agent's own
    /// port shows it. Otherwise the old one is restored. Returns the serial number.
    package func install(_ pem: [UInt8]) throws(GRPCStatus) -> String {
        let chain = try perform { () throws(PKIError) in
            let chain = try Certificate.chain(pem: pem, source: "the new agent certificate")
            let problem = AgentIdentity.problem(
                chain, try PrivateKey.load(directories.nextKey), trusted: try Certificate.load(directories.ca), host, now: now)
            if let problem { throw PKIError.library(what: "the new agent certificate", reason: problem) }
            try PKIFileSystem.write(pem, to: directories.nextCertificate, mode: 0o644)
            try PKIFileSystem.write(try PKIFileSystem.read(directories.key), to: directories.previousKey, mode: 0o600)
            try PKIFileSystem.write(try PKIFileSystem.read(directories.certificate), to: directories.previousCertificate, mode: 0o644)
            return chain
        }
        try perform { try FileSystem.rename(directories.nextKey, to: directories.key) }
        hostState.crashPoint("identity/switching")
        try perform { try FileSystem.rename(directories.nextCertificate, to: directories.certificate) }
        try hostState.perform { () throws(SystemError) in try FileSystem.syncParent(of: directories.key) }
        let serial = Hexadecimal.encode(chain[0].serial)
        if let failure = hostState.verifyAgentCertificate(directories, host, serial) {
            try perform { () throws(SystemError) in
                try FileSystem.write(try FileSystem.read(directories.previousKey), to: directories.key, mode: 0o600)
                try FileSystem.write(try FileSystem.read(directories.previousCertificate), to: directories.certificate, mode: 0o644)
            }
            throw GRPCStatus(.failedPrecondition, failure + "; the previous agent certificate was restored")
        }
        hostState.identityRenewal.failure = nil
        HostEvent.identityRenewed(serial: serial).emit(on: host.name, of: "")
        return serial
    }

    /// Why the agent's own port does not show, or does not accept, the certificate with this serial number; nil when it does both.
    static func verificationFailure(_ directories: AgentPaths, _ host: HostRecord, _ serial: String) -> String? {
        let probe = HandshakeProbe(
            trustedCA: directories.ca, certificate: directories.certificate, key: directories.key, usesHTTP2: true)
        do throws(HandshakeProbe.Failure) {
            let shown = Hexadecimal.encode(try probe.handshakeWithRetries(host.address, host.port, name: host.address).serial)
            return shown == serial ? nil : "port \(host.port) presents serial \(shown), expected \(serial)"
        } catch { return "port \(host.port): \(error)" }
    }

    package func recordFailure(_ cluster: String, _ reason: String, retrySeconds: Int64, isWaiting: Bool) {
        hostState.identityRenewal.nextTry = now + retrySeconds
        // Waiting for another host's turn is not a failure.
        if isWaiting { return }
        let before = hostState.identityRenewal.failure
        hostState.identityRenewal.failure = reason
        // The step journal may be what fails; the system's journal is told in any case.
        try? recordStep(cluster, .failed, reason)
        guard before != reason else { return }
        HostEvent.identityNotRenewed(reason).emit(on: host.name, of: cluster)
    }

    package func recordStep(_ cluster: String, _ phase: StepJournal.Record.Phase, _ evidence: String) throws(GRPCStatus) {
        try hostState.cluster(cluster).records.appendToJournal(
            .init(
                operation: "identity", epoch: hostState.lastOperation(cluster)?.epoch ?? 0, step: "identity", phase: phase,
                evidence: evidence))
    }

    private func removeOldIdentity() throws(SystemError) {
        guard let status = try FileSystem.statusIfExists(directories.previousKey), now - status.modified > TLSGenerations.retentionSeconds
        else { return }
        try FileSystem.remove(directories.previousKey)
        try FileSystem.remove(directories.previousCertificate)
    }

    /// The list for the agent's port, which all clusters of the host share.
    package func writeRevoked() throws(PKIError) {
        var all: [AgentPB.IssuedCertificate] = []
        for name in try PKIFileSystem.perform({ () throws(SystemError) in try directories.subdirectories(of: directories.state) }) {
            all += try hostState.cluster(name).revocations.all()
        }
        try PKIFileSystem.makeDirectories(directories.identity)
        try RevocationFile.write(
            all.filter { $0.ca == IntermediateCAKind.agent.rawValue }.map(\.serial), to: directories.revokedIdentities, now: now)
    }
}

extension CertificateExpiryWarning {
    /// News about the agent's own certificate.
    init(identity own: AgentCertificateState, failure: String?, _ host: String) {
        self.init()
        if let problem = own.problem {
            (level, text) = (.fail, "agent certificate \(problem); \(AgentIdentity.reenrollAdvice(host))")
            return
        }
        switch own.age {
        case .fresh: return
        case .due:
            // It will be renewed automatically soon.
            if !own.issuerHosts.isEmpty && failure == nil { return }
            level = .warn
        case .ending, .expired: level = .fail
        }
        text =
            "agent certificate expires in \(Self.span(own.left))" + (failure.map { ", renewal failed (\($0))" } ?? "")
            + ", run: covey certs renew \(host)"
    }
}
