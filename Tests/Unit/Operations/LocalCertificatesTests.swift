// The certificates of a local cluster are made once, kept while they are valid, and replaced when they are not.

import ClusterIO
import Crypto
import Inventory
import InventorySupport
import Linux
import Primitives
import TestSupport
import Testing

@testable import Agent
@testable import Certificates
@testable import CoveyCLI
@testable import Host
@testable import Operations
@testable import Planner

@Suite struct LocalCertificatesTests {
    private static let day: Int64 = 86_400
    private static let start: Int64 = 1_700_000_000

    private func made(_ directory: StateDirectory, _ yaml: String = threeMembers, after days: Int64 = 0) throws -> [String] {
        var certificates = LocalCertificates(directory, try inventory(yaml), now: Self.start + days * Self.day)
        try certificates.ensure()
        return certificates.events
    }

    private func withDirectory(_ body: (StateDirectory) throws -> Void) throws {
        let base = temporaryDirectory("certificates")
        defer { _ = Subprocess.run("/bin/rm", ["-rf", base]) }
        try body(StateDirectory(base, cluster: "t", uid: nil))
    }

    @Test func `a local cluster has two CAs, two key pairs per member and one for the operator, with private keys`() throws {
        try withDirectory { directory in
            #expect(try made(directory).count == 2 + 6 + 1)
            let client = try #require(try Certificate.load(directory.pki + "/client-ca.crt").first)
            let peer = try #require(try Certificate.load(directory.pki + "/peer-ca.crt").first)
            #expect(client.fingerprint != peer.fingerprint && client.isCA && peer.isCA)
            for key in [
                directory.pki + "/client-ca.key", directory.tls("m1") + "/server.key", directory.tls("m1") + "/peer.key",
                directory.client + "/client.key",
            ] {
                #expect(try FileSystem.readWithMode(key).mode & 0o777 == 0o600, "\(key)")
            }
            let shown = try #require(try Certificate.load(directory.tls("m2") + "/server.crt").first)
            #expect(shown.issuer == client.subject && shown.isValid(forHost: "127.0.0.1") && shown.isValid(forHost: "localhost"))
            let between = try #require(try Certificate.load(directory.tls("m2") + "/peer.crt").first)
            #expect(between.issuer == peer.subject && !between.isValid(forHost: "localhost"))
            #expect(try Certificate.load(directory.client + "/client.crt").first?.commonName == "root")
        }
    }

    @Test func `only certificates that are due are renewed`() throws {
        try withDirectory { directory in
            _ = try made(directory)
            #expect(try made(directory, after: 19) == [])
            let renewed = try made(directory, after: 20)
            #expect(renewed.count == 7 && renewed.allSatisfy { $0.contains("(the old one is due for renewal)") }, "\(renewed)")
            #expect(try made(directory, after: 21) == [])
            #expect(try made(directory, after: 60).allSatisfy { $0.contains("(the old one has expired)") })
        }
    }

    @Test func `a new name reissues only that member's certificate`() throws {
        try withDirectory { directory in
            _ = try made(directory)
            let more = threeMembers + "  tls: {leaf: {extraSANs: {m2: [kv.test]}}}\n"
            #expect(try made(directory, more) == ["issued the server certificate of m2 (the old one is not valid for kv.test), valid 30d"])
        }
    }

    @Test func `a mismatched key is replaced together with its certificate`() throws {
        try withDirectory { directory in
            _ = try made(directory)
            try FileSystem.write(try PrivateKey.generate().pem, to: directory.tls("m3") + "/peer.key", mode: 0o600)
            #expect(try made(directory) == ["issued the peer certificate of m3 (the old one cannot be read), valid 30d"])
        }
    }

    @Test func `certificates from another CA are reissued`() throws {
        try withDirectory { directory in
            _ = try made(directory)
            _ = Subprocess.run("/bin/rm", [directory.pki + "/peer-ca.crt", directory.pki + "/peer-ca.key"])
            let again = try made(directory)
            #expect(
                again.count == 1 + 3 && again.dropFirst().allSatisfy { $0.contains("(the old one was issued by another CA)") }, "\(again)")
        }
    }

    @Test func `a CA with a missing file is not replaced`() throws {
        try withDirectory { directory in
            _ = try made(directory)
            _ = Subprocess.run("/bin/rm", [directory.pki + "/client-ca.key"])
            #expect(throws: PKIError.self) { try made(directory) }
        }
    }
}
