// Helpers for the TLS tests: a directory with certificates, and two connected sessions.

import Crypto
import Glibc
import Linux
import Primitives
import TLS
import TestSupport

final class CertificateDirectory {
    let path: String
    let now = Int64(time(nil))
    static let year: Int64 = 365 * 24 * 3600

    init() {
        path = temporaryDirectory("tls")
    }

    deinit { for name in names() { unlink(path + "/" + name) }; rmdir(path) }

    private func names() -> [String] {
        guard let directory = opendir(path) else { return [] }
        defer { closedir(directory) }
        var all: [String] = []
        while let entry = readdir(directory) {
            all.append(
                withUnsafePointer(to: &entry.pointee.d_name) {
                    $0.withMemoryRebound(to: CChar.self, capacity: 256) { String(cString: $0) }
                })
        }
        return all
    }

    func file(_ name: String) -> String { path + "/" + name }

    func write(_ name: String, _ bytes: [UInt8], mode: UInt32 = 0o600) throws {
        try FileSystem.write(bytes, to: file(name), mode: mode)
    }

    func ca(_ name: String = "ca") throws -> CertificateAuthority {
        let ca = try CertificateAuthority.create(name: name, now: now, validitySeconds: Self.year)
        try write("\(name).pem", ca.certificate.pem)
        return ca
    }

    /// Writes NAME.pem and NAME.key.
    @discardableResult
    func issue(
        _ ca: CertificateAuthority, _ name: String, hosts: [String] = ["127.0.0.1", "localhost"],
        usages: [CertificateTemplate.ExtendedKeyUsage] = [.server, .client], kind: PrivateKey.Kind = .p256, validity: Int64 = year,
        notBefore: Int64? = nil
    ) throws -> Certificate {
        let key = try PrivateKey.generate(kind)
        var profile = CertificateTemplate(commonName: name, hosts: hosts, usages: usages, now: now, validitySeconds: validity)
        if let notBefore { profile.notBefore = notBefore }
        let certificate = try ca.issue(profile, for: key)
        try write("\(name).key", key.pem)
        try write("\(name).pem", certificate.pem)
        return certificate
    }

    func server(_ name: String = "server", ca: String? = nil) -> TLSConfiguration {
        .server(certificate: file("\(name).pem"), key: file("\(name).key"), trustedCA: ca.map { file("\($0).pem") })
    }

    func client(ca: String? = "ca", _ name: String? = nil) -> TLSConfiguration {
        .client(
            trustedCA: ca.map { file("\($0).pem") }, certificate: name.map { file("\($0).pem") } ?? "",
            key: name.map { file("\($0).key") } ?? "")
    }
}

/// Two sessions and the wire between them.
struct TLSPair {
    let client: TLSSession
    let server: TLSSession
    var toServer: [UInt8] = []
    var toClient: [UInt8] = []
    var atServer: [UInt8] = []
    var atClient: [UInt8] = []

    init(_ client: TLSSession, _ server: TLSSession) {
        self.client = client
        self.server = server
        client.start(cipher: &toServer)
    }

    /// Transfers bytes in both directions until none are left, in chunks of the given size.
    mutating func run(chunk: Int = .max) {
        while !toServer.isEmpty || !toClient.isEmpty {
            let up = Array(toServer.prefix(chunk))
            toServer.removeFirst(up.count)
            if !up.isEmpty { _ = server.receive(up.rawSpan, plain: &atServer, cipher: &toClient) }
            let down = Array(toClient.prefix(chunk))
            toClient.removeFirst(down.count)
            if !down.isEmpty { _ = client.receive(down.rawSpan, plain: &atClient, cipher: &toServer) }
        }
    }

    /// The state of both sides, as one line.
    var outcome: String { "\(Self.text(client)) / \(Self.text(server))" }

    private static func text(_ session: TLSSession) -> String {
        session.reason.map { "\($0)" } ?? "\(session.state)"
    }
}

func handshake(
    _ client: TLSConfiguration, _ server: TLSConfiguration, host: String = "127.0.0.1", chunk: Int = .max
) throws -> TLSPair {
    var pair = TLSPair(
        try TLSContext(client).makeClientSession(host: host), try TLSContext(server).makeServerSession())
    pair.run(chunk: chunk)
    return pair
}
