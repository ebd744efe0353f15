// A CA with a server and a client certificate for localhost. Both servers under test use the same files.

import Crypto
import Linux
import TLS

struct BenchCertificates {
    let certificate: String
    let key: String
    private let ca: String
    private let clientCertificate: String
    private let clientKey: String

    /// Writes the files into a directory.
    init(in directory: String) {
        certificate = directory + "/server.pem"
        key = directory + "/server.key"
        ca = directory + "/ca.pem"
        clientCertificate = directory + "/client.pem"
        clientKey = directory + "/client.key"
        do {
            let now = Int64(Clock.wall() / 1_000_000_000)
            let issuer = try CertificateAuthority.create(name: "covey-bench", now: now, validitySeconds: 86_400)
            try FileSystem.write(issuer.certificate.pem, to: ca, mode: 0o600)
            for (name, file, keyFile) in [("server", certificate, key), ("client", clientCertificate, clientKey)] {
                let secret = try PrivateKey.generate()
                let profile = CertificateTemplate(commonName: name, hosts: ["127.0.0.1"], now: now, validitySeconds: 86_400)
                try FileSystem.write(issuer.issue(profile, for: secret).pem, to: file, mode: 0o600)
                try FileSystem.write(secret.pem, to: keyFile, mode: 0o600)
            }
        } catch { fail("cannot create certificates: \(error)") }
    }

    /// The TLS flags for both servers. `asksClients`: require client certificates.
    func flags(asksClients: Bool) -> [String] {
        ["--cert-file", certificate, "--key-file", key] + (asksClients ? ["--client-cert-auth", "--trusted-ca-file", ca] : [])
    }

    /// The TLS context for clients. It presents the client certificate on request.
    func clients() -> TLSContext {
        do {
            return try TLSContext(.client(trustedCA: ca, certificate: clientCertificate, key: clientKey))
        } catch { fail("\(error)") }
    }
}
