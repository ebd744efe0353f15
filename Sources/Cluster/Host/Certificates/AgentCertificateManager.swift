// Replaces the agent's own certificate when the agent CA is rotated. The key is generated here, and the operator issues the certificate.
// Afterwards the agent's port must present the new one; otherwise the old one is restored.
//
// The key and the certificate cannot be renamed atomically. A reader keeps the old pair if they do not match (`TLSContext`), and the agent
// completes an interrupted switch before it serves.

import AgentCore
import AgentProtocol
import ClusterIO
import Crypto
import Glibc
import Linux
import Planner
import Primitives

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
        // Loading the certificate for the port reports an unreadable file.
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
            // As above. A pending key that cannot be read also ends in a reported mismatch.
            bestEffort {
                try FileSystem.rename(pendingKey, to: key)
                try FileSystem.syncParent(of: key)
            }
        }
    }
}

package final class AgentCertificateManager {
    /// Makes a handshake with the agent's own port, which another thread serves.
    var verify: (AgentPaths, HostRecord, String) -> String? = verificationFailure
    private var loggedLevel = CertificateExpiryWarning.Level.good
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    package func state() -> AgentPB.CertificateState {
        // A file that cannot be read counts as missing, which `problem` reports.
        let (files, paths) = (machine.parsedFiles, machine.paths)
        let chain = (try? files.certificates(paths.certificate)) ?? []
        let (key, trusted) = (try? files.key(paths.key), (try? files.certificates(paths.ca)) ?? [])
        let problem = AgentIdentity.problem(chain, key, trusted: trusted, machine.host, now: machine.now)
        var state = AgentPB.CertificateState(AgentIdentity.name, chain.first, problem: problem)
        state.due = state.notAfter
        return state
    }

    /// For the status line. Changes are logged.
    package func expiryStatus() -> CertificateExpiryWarning {
        machine.fileErrors.reporting { try removeOldIdentity() }
        let own = state()
        var warning = CertificateExpiryWarning()
        if !own.problem.isEmpty {
            (warning.level, warning.text) = (.fail, "agent certificate \(own.problem); run: covey enroll \(machine.name)")
        } else if case let left = own.notAfter - machine.now, left < 90 * 86_400 {
            warning.level = .warn
            warning.text = "agent certificate expires in \(CertificateExpiryWarning.span(left)), run: covey certs rotate-ca agent"
        }
        if warning.level != loggedLevel { machine.emit(.identityAge(warning)) }
        loggedLevel = warning.level
        return warning
    }

    /// Generates a new key beside the one in use.
    package func createCSR() throws(AgentError) -> AgentPB.SigningRequestFile {
        try machine.perform { () throws(PKIError) in
            let key = try PrivateKey.generate()
            try PKIFileSystem.write(key.pem, to: machine.paths.nextKey, mode: 0o600)
            let csr = try CertificateSigningRequest.create(key: key, commonName: AgentIdentity.commonName(machine.name))
            return AgentPB.SigningRequestFile(name: AgentIdentity.name, pem: csr.pem)
        }
    }

    /// Checks the received certificate against the CA that this host trusts, switches to it, and checks that the agent's own
    /// port presents it. Otherwise the old one is restored. Returns the serial number.
    package func install(_ pem: [UInt8]) throws(AgentError) -> String {
        let chain = try machine.perform { () throws(PKIError) in
            let chain = try Certificate.chain(pem: pem, source: "the new agent certificate")
            let problem = AgentIdentity.problem(
                chain, try PrivateKey.load(machine.paths.nextKey), trusted: try Certificate.load(machine.paths.ca), machine.host,
                now: machine.now)
            if let problem { throw PKIError.library(what: "the new agent certificate", reason: problem) }
            try PKIFileSystem.write(pem, to: machine.paths.nextCertificate, mode: 0o644)
            try PKIFileSystem.write(try PKIFileSystem.read(machine.paths.key), to: machine.paths.previousKey, mode: 0o600)
            try PKIFileSystem.write(try PKIFileSystem.read(machine.paths.certificate), to: machine.paths.previousCertificate, mode: 0o644)
            return chain
        }
        try machine.perform { try FileSystem.rename(machine.paths.nextKey, to: machine.paths.key) }
        machine.crashPoint("identity/switching")
        try machine.perform { try FileSystem.rename(machine.paths.nextCertificate, to: machine.paths.certificate) }
        try machine.perform { () throws(SystemError) in try FileSystem.syncParent(of: machine.paths.key) }
        let serial = Hexadecimal.encode(chain[0].serial)
        if let failure = verify(machine.paths.agent, machine.host, serial) {
            try machine.perform { () throws(SystemError) in
                try FileSystem.write(try FileSystem.read(machine.paths.previousKey), to: machine.paths.key, mode: 0o600)
                try FileSystem.write(try FileSystem.read(machine.paths.previousCertificate), to: machine.paths.certificate, mode: 0o644)
            }
            throw AgentError(.refused, failure + "; the previous agent certificate was restored")
        }
        machine.emit(.identityRenewed(serial: serial))
        return serial
    }

    /// Why the agent's own port does not present, or does not accept, the certificate with this serial number; nil when it does both.
    static func verificationFailure(_ directories: AgentPaths, _ host: HostRecord, _ serial: String) -> String? {
        let probe = HandshakeProbe(
            trustedCA: directories.ca, certificate: directories.certificate, key: directories.key, usesHTTP2: true)
        do throws(HandshakeProbe.Failure) {
            let shown = Hexadecimal.encode(try probe.handshakeWithRetries(host.address, host.port, name: host.address).serial)
            return shown == serial ? nil : "port \(host.port) presents serial \(shown), expected \(serial)"
        } catch { return "port \(host.port): \(error)" }
    }

    private func removeOldIdentity() throws(SystemError) {
        guard let status = try FileSystem.statusIfExists(machine.paths.previousKey),
            machine.now - status.modified > TLSGenerations.retentionSeconds
        else { return }
        try FileSystem.remove(machine.paths.previousKey)
        try FileSystem.remove(machine.paths.previousCertificate)
    }

}
