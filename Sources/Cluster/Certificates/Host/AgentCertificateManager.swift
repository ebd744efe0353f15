// Replaces the agent's own certificate when the agent CA is rotated. The key is generated here, and the operator issues the certificate.
// Afterwards the agent's port must present the new one; otherwise the old one is restored.
//
// The key and the certificate cannot be renamed atomically. A reader keeps the old pair if they do not match (`TLSContext`), and the agent
// completes an interrupted switch before it serves.

import Advice
import AgentProtocol
import Crypto
import Glibc
import IO
import Linux
import Primitives
import Rules

extension AgentPaths {
    /// The key of an enrollment under way.
    package var pendingKey: String { key + ".pending" }
    var nextKey: String { key + ".next" }
    var nextCertificate: String { certificate + ".next" }
    /// The previous key, which is kept for a day.
    var previousKey: String { key + ".previous" }
    var previousCertificate: String { certificate + ".previous" }

    /// Completes a switch that a crash interrupted between two renames. Must come before anything is read.
    package func recoverInterruptedRenewal(on disk: any Disk) {
        // Loading the certificate for the port reports an unreadable file.
        guard let leaf = try? disk.pki.certificates(certificate).first, let own = try? disk.pki.key(key), !leaf.belongs(to: own)
        else { return }
        // A renewal switches the key first, an enrollment the certificate.
        if let next = try? disk.pki.certificates(nextCertificate).first, next.belongs(to: own) {
            // If the rename fails, or a crash undoes it, the next start repeats it. Loading the pair reports the mismatch.
            bestEffort {
                try disk.rename(nextCertificate, to: certificate)
            }
        } else if let pending = try? disk.pki.key(pendingKey), leaf.belongs(to: pending) {
            // As above. A pending key that cannot be read also ends in a reported mismatch.
            bestEffort {
                try disk.rename(pendingKey, to: key)
            }
        }
    }
}

package final class AgentCertificateManager {
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    package func state() -> AgentPB.CertificateState {
        // A file that cannot be read counts as missing, which `problem` reports.
        let (files, paths) = (machine.parsedFiles, machine.paths)
        let chain = (try? files.certificates(paths.certificate)) ?? []
        let (key, trusted) = (try? files.key(paths.key), (try? files.certificates(paths.ca)) ?? [])
        let problem = files.problem(AgentIdentity.name, chain + trusted, key, names: [], now: machine.now) {
            AgentIdentity.problem(chain, key, trusted: trusted, machine.host, now: machine.now)
        }
        var state = AgentPB.CertificateState(AgentIdentity.name, chain.first, problem: problem)
        state.due = state.notAfter
        return state
    }

    /// Generates a new key beside the one in use.
    package func createCSR() throws(AgentError) -> AgentPB.SigningRequestFile {
        try machine.perform { () throws(PKIError) in
            let key = try PrivateKey.generate()
            try machine.pki.write(key.pem, to: machine.paths.nextKey, mode: 0o600)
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
                chain, try machine.pki.key(machine.paths.nextKey), trusted: try machine.pki.certificates(machine.paths.ca), machine.host,
                now: machine.now)
            if let problem { throw PKIError.library(what: "the new agent certificate", reason: problem) }
            try machine.pki.write(pem, to: machine.paths.nextCertificate, mode: 0o644)
            try machine.pki.write(try machine.pki.read(machine.paths.key), to: machine.paths.previousKey, mode: 0o600)
            try machine.pki.write(try machine.pki.read(machine.paths.certificate), to: machine.paths.previousCertificate, mode: 0o644)
            return chain
        }
        try machine.perform { try machine.disk.rename(machine.paths.nextKey, to: machine.paths.key) }
        machine.crashPoint("identity/switching")
        try machine.perform { try machine.disk.rename(machine.paths.nextCertificate, to: machine.paths.certificate) }
        let serial = Hexadecimal.encode(chain[0].serial)
        if let failure = verificationFailure(serial) {
            try machine.perform { () throws(SystemError) in
                try machine.disk.write(try machine.disk.read(machine.paths.previousKey), to: machine.paths.key, mode: 0o600)
                try machine.disk.write(try machine.disk.read(machine.paths.previousCertificate), to: machine.paths.certificate, mode: 0o644)
            }
            throw AgentError(.refused, failure + "; the previous agent certificate was restored")
        }
        machine.emit(.identityRenewed(serial: serial))
        return serial
    }

    /// Why the agent's own port does not present, or does not accept, the certificate with this serial number; nil when it does both.
    private func verificationFailure(_ serial: String) -> String? {
        let host = machine.host
        let probe = HandshakeProbe.ofAgent(machine.paths).patient
        do throws(HandshakeProbe.Failure) {
            let peer = try machine.environment.network.handshake(probe, host.address, host.port, name: host.address)
            let shown = Hexadecimal.encode(peer.certificate.serial)
            return shown == serial ? nil : "port \(host.port) presents serial \(shown), expected \(serial)"
        } catch { return "port \(host.port): \(error)" }
    }

    package func removeOldIdentity() throws(SystemError) {
        guard let status = try machine.disk.statusIfExists(machine.paths.previousKey),
            machine.now - status.modified > TLSGenerations.retentionSeconds
        else { return }
        try machine.disk.remove(machine.paths.previousKey)
        try machine.disk.remove(machine.paths.previousCertificate)
    }

}
