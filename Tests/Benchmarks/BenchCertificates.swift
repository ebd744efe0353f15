// An authority, and what it issued for servers and clients on this machine. Both servers under measurement use the same files.

import Crypto
import Linux
import TLS

struct BenchCertificates {
    let certificate: String
    let key: String
    private let authority: String
    private let clientCertificate: String
    private let clientKey: String

    /// Writes the files into a folder.
    init(in folder: String) {
        certificate = folder + "/server.pem"
        key = folder + "/server.key"
        authority = folder + "/authority.pem"
        clientCertificate = folder + "/client.pem"
        clientKey = folder + "/client.key"
        do {
            let now = Int64(Clock.wall() / 1_000_000_000)
            let issuer = try CertificateAuthority.create(name: "covey-bench", now: now, validitySeconds: 86_400)
            try KeyFile.write(issuer.certificate.pem, to: authority, mode: 0o600)
            for (name, file, keyFile) in [("server", certificate, key), ("client", clientCertificate, clientKey)] {
                let secret = try PrivateKey.generate()
                let profile = CertificateProfile(commonName: name, hosts: ["127.0.0.1"], now: now, validitySeconds: 86_400)
                try KeyFile.write(issuer.issue(profile, for: secret).pem, to: file, mode: 0o600)
                try KeyFile.write(secret.pem, to: keyFile, mode: 0o600)
            }
        } catch { fail("no certificates: \(error)") }
    }

    /// The flags of both servers. `asksClients`: for a certificate of their own.
    func flags(asksClients: Bool) -> [String] {
        ["--cert-file", certificate, "--key-file", key] + (asksClients ? ["--client-cert-auth", "--trusted-ca-file", authority] : [])
    }

    /// What a client needs. It shows its certificate if it is asked for one.
    func clients() -> TLSContext {
        do {
            return try TLSContext(.client(trustedCA: authority, certificate: clientCertificate, key: clientKey))
        } catch { fail("\(error)") }
    }
}
