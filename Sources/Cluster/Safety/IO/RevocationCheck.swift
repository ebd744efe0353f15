// Tests whether hosts reject revoked certificates. The revoked keys are not available, so it issues short-lived certificates with the same
// serial numbers, which is all that revocation lists compare. A rejection counts only if the port has just accepted a control certificate
// that differs in nothing but its serial number.

import AgentProtocol
import CoveyClient
import Crypto
import Inventory
import Linux
import Operations
import Primitives
import Protobuf
import Rules

struct RevocationCheck: Sendable {
    private enum Outcome {
        case accepted
        case rejected(String)
        case portClosed
        case noResponse
    }

    let cas: ClusterCAs

    /// Returns a line for each port that accepts one of the certificates, or could not be checked.
    func run(_ revoked: [AgentPB.IssuedCertificate], _ hosts: [Inventory.Host]) async throws(PKIError) -> [String] {
        let directory = "\(cas.directory.root)/revocation-check-\(Hexadecimal.encode(SecureRandom.bytes(4)))"
        try PKIFileSystem.local.makeDirectories(directory)
        defer { bestEffort { try FileSystem.removeTree(directory) } }
        var findings: [String] = []
        for kind in CAKind.allCases {
            let serials = try relevant(revoked, kind).map(\.serial)
            if serials.isEmpty { continue }
            guard let ca = cas.localCA(kind) else {
                findings.append("the \(kind.rawValue) ports could not be checked, because this machine lacks the \(kind.rawValue) CA's key")
                continue
            }
            try PKIFileSystem.local.write(cas.bundle(kind), to: "\(directory)/\(kind.rawValue)-ca.crt", mode: 0o600)
            let control = try issue(kind, serial: nil, by: ca, in: directory)
            let probes = try serials.map { serial throws(PKIError) in (serial, try issue(kind, serial: serial, by: ca, in: directory)) }
            findings += await hosts.concurrentMap { await check($0, kind, control: control, probes) }.compactMap { $0 }
        }
        return findings
    }

    /// Leaves out certificates that have expired, or whose CA is no longer trusted.
    private func relevant(_ revoked: [AgentPB.IssuedCertificate], _ kind: CAKind) throws(PKIError) -> [AgentPB.IssuedCertificate] {
        guard let current = cas.currentCA(kind) else { return [] }
        var retired: Set<Int64> = []
        // An entry does not name its issuer, but intermediate CAs and agents' certificates expire in the same second as their CA.
        if CARole(rawValue: kind.rawValue)?.settings(cas.inventory).files == nil {
            let store = try CAStore(cas.directory.pki, kind)
            retired = Set(try store.retired().map(\.notAfter)).subtracting([current.notAfter, store.previous?.notAfter ?? 0])
        }
        return revoked.filter { $0.ca == kind.rawValue && $0.notAfter > cas.now && !retired.contains($0.notAfter) }
    }

    private func issue(_ kind: CAKind, serial: String?, by ca: CertificateAuthority, in directory: String) throws(PKIError)
        -> TLSCredentials
    {
        let bytes = serial.flatMap { Hexadecimal.decode($0) }
        if let serial, bytes == nil { throw .library(what: "revoked certificate", reason: "has the invalid serial number \(serial)") }
        let (key, now) = (try PrivateKey.generate(), Int64(Clock.wall() / 1_000_000_000))
        // Without alternative names, members do not compare the certificate with the address that it is presented from.
        var leaf = CertificateTemplate(
            commonName: kind == .agent ? Principal.operator("revocation-check").description : ClientCertificateUsage.probeName,
            organizations: [cas.inventory.name], usages: [.client], now: now, validitySeconds: 600)
        leaf.setUnits(uid: cas.inventory.uid)
        leaf.backdate(for: kind)
        var chain: [UInt8]
        if kind != .agent, cas.inventory.renewsOnHosts, ca.certificate.pathLength != 0 {
            var profile = leaf
            (profile.commonName, profile.usages, profile.isCA, profile.pathLength) = ("covey revocation check CA", [], true, 0)
            profile.serial = bytes
            let caKey = try PrivateKey.generate()
            let intermediate = try CertificateAuthority(certificate: ca.issue(profile, for: caKey), key: caKey)
            chain = try intermediate.issue(leaf, for: key).pem + intermediate.certificate.pem
        } else {
            leaf.serial = bytes
            chain = try ca.issue(leaf, for: key).pem
        }
        chain += cas.crossCertificate(kind)
        let path = "\(directory)/\(kind.rawValue)-\(serial ?? "control")"
        try PKIFileSystem.local.write(chain, to: path + ".crt", mode: 0o600)
        try PKIFileSystem.local.write(key.pem, to: path + ".key", mode: 0o600)
        return TLSCredentials(trustedCA: "\(directory)/\(kind.rawValue)-ca.crt", certificate: path + ".crt", key: path + ".key")
    }

    private func check(_ host: Inventory.Host, _ kind: CAKind, control: TLSCredentials, _ probes: [(String, TLSCredentials)]) async
        -> String?
    {
        let port = "the \(kind.rawValue) port of \(host.name)"
        switch await present(control, to: host, kind) {
        case .accepted: break
        // A member that is down accepts nothing, and reads the revocation list when it starts.
        case .portClosed: return kind == .agent ? "\(port) could not be checked: connection refused" : nil
        case .noResponse: return "\(port) could not be checked: no response"
        case .rejected(let reason): return "\(port) could not be checked: it rejects a valid certificate too (\(reason))"
        }
        for (serial, credentials) in probes {
            switch await present(credentials, to: host, kind) {
            case .rejected: continue
            case .accepted: return "\(port) accepts the revoked certificate \(serial)"
            case .portClosed, .noResponse: return "\(port) could not be checked: it stopped responding"
            }
        }
        return nil
    }

    private func present(_ credentials: TLSCredentials, to host: Inventory.Host, _ kind: CAKind) async -> Outcome {
        guard kind != .agent else { return await callAgent(credentials, on: host) }
        let probe = HandshakeProbe(trustedCA: credentials.trustedCA, certificate: credentials.certificate, key: credentials.key)
        return await runBlocking {
            do throws(HandshakeProbe.Failure) {
                let role = kind == .peer ? CARole.peer : .client
                _ = try probe.handshakeWithRetries(host.address(role), host.port(role), name: host.address(role))
                return .accepted
            } catch { return error.isRefused ? .portClosed : error.isTimeout ? .noResponse : .rejected(error.description) }
        }
    }

    /// An agent may complete the handshake and refuse each request, so a real request is made.
    private func callAgent(_ credentials: TLSCredentials, on host: Inventory.Host) async -> Outcome {
        let channel = GRPCChannel(address: host.address, port: host.instance.agentPort, serverName: host.name, credentials: credentials)
        let envelope = AgentPB.Envelope(clusterUid: cas.inventory.uid ?? "", host: host.name)
        do throws(GRPCChannel.Failure) {
            // The deadline is shorter than the channel's connect timeout, so that silence is never taken for a rejection.
            let _: AgentPB.SignedRecord = try await channel.call(RPC.Agent.getRecord, envelope, until: .after(.milliseconds(2_800)))
            return .accepted
        } catch {
            switch error {
            case .refused: return .portClosed
            case .timeout: return .noResponse
            case .handshakeFailed, .notConnected, .status: return .rejected(GRPCAgentTransport.error(error, host: host.name).text)
            }
        }
    }
}
