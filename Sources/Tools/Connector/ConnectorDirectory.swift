// A connector's files. `state` has everything; the others are derived from it for the application, and are repaired if they change.
//
//     /var/lib/covey-connector/NAME/state, ca.crt, client.crt, client.key

import AgentProtocol
import Crypto
import HTTP1
import IO
import Inventory
import Linux
import Operations
import Protobuf
import Rules
import Transport

struct ConnectorDirectory: Sendable {
    static let parent = "/var/lib/covey-connector"

    let path: String

    var files: ApplicationConfiguration.Files { .init(in: path) }
    var credentials: TLSCredentials { TLSCredentials(trustedCA: files.ca, certificate: files.certificate, key: files.key) }

    /// Nil if there is none.
    func load() throws -> AgentPB.ConnectorState? {
        guard let bytes = try FileSystem.readIfExists(path + "/state") else { return nil }
        guard let state = try? AgentPB.ConnectorState(decoding: bytes), ConnectorEntry(state.entry) != nil else {
            throw OperationError(text: "\(path)/state is damaged. Delete it, and connect this host again")
        }
        return state
    }

    /// The CAs come before the certificate, because members may already need them.
    func save(_ state: AgentPB.ConnectorState) throws {
        let certificate = state.certificate.isEmpty ? nil : try Certificate(der: state.certificate).pem
        for (file, bytes) in [
            (path + "/state", state.encoded()), (files.ca, state.bundle), (files.key, state.key), (files.certificate, certificate),
        ]
        where try FileSystem.readIfExists(file) != bytes {
            if let bytes { try FileSystem.write(bytes, to: file, mode: 0o600) } else { try FileSystem.remove(file) }
        }
    }
}

extension AgentPB.ConnectorState {
    var id: String { ConnectorEntry(entry)?.id ?? "" }

    var login: (user: String, password: String)? {
        guard !password.isEmpty, let hash = ConnectorEntry(entry)?.passwordHash else { return nil }
        return (Application.user(of: application, passwordHash: hash), password)
    }

    /// Takes only what a trusted CA has signed, because anybody may have sent the bulletin. `isAccepted` is whether a member serves
    /// the present certificate.
    mutating func update(from bulletin: AgentPB.ConnectorBulletin, isAccepted: Bool) throws(PKIError) {
        var trusted = try Certificate.chain(pem: bundle)
        for signed in bulletin.trust.suffix(16) {
            guard let trust = signed.verified(by: trusted), trust.uid == uid, trust.number > trustNumber else { continue }
            trusted = try Certificate.chain(pem: trust.bundle)
            bundle = trust.bundle
            trustNumber = trust.number
        }
        // Dates are left to the members, so that a wrong clock on this host does not matter.
        func isValid(_ leaf: Certificate) -> Bool {
            CertificateChainVerifier.verificationError([leaf], trusted: trusted, usages: [.client], at: nil) == nil
        }
        // A host's intermediate CA could certify this key too, but no chain is accepted.
        guard let offered = try? Certificate(der: bulletin.certificate), offered.belongs(to: try PrivateKey(pem: key)), isValid(offered)
        else { return }
        // An agent may be behind, and an old bulletin may be replayed.
        // But a certificate from a wrong clock must not keep out its successor.
        if isAccepted, let present = try? Certificate(der: certificate), isValid(present), present.notBefore > offered.notBefore { return }
        certificate = bulletin.certificate
    }
}

extension AgentPB.ConnectorBulletin {
    /// Blocks.
    static func fetch(from agent: String, connector id: String) throws -> Self {
        guard let origin = BlockingHTTPClient.origin("http://" + agent) else {
            throw OperationError(text: "\(agent.reported) is no address")
        }
        let response = try BlockingHTTPClient(origin, trustedCA: nil, timeoutSeconds: 3).send("GET", path + id, HTTPFields(), []).get()
        guard response.status == 200, let bulletin = try? Self(decoding: response.body), !bulletin.uid.isEmpty else {
            throw OperationError(
                text: "\(agent) is not the agent of a cluster, or is too old for connectors (HTTP status \(response.status))")
        }
        return bulletin
    }
}
