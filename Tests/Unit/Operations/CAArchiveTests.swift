import Certificates
import Crypto
import Glibc
import Inventory
import InventorySupport
import Linux
import Operations
import Primitives
import TestSupport
import Testing

@testable import CoveyCLI

/// The CAs of one machine are exported in an encrypted archive, and imported on another one.
@Suite struct CAArchiveTests {
    private let base = temporaryDirectory("ca-archive")
    private let key = AgeIdentity.generate()

    private func directory(_ machine: String, _ cluster: String = "main") -> StateDirectory {
        StateDirectory("\(base)/\(machine)", cluster: cluster)
    }

    @Test func `another machine can import the CAs, even during a rotation`() throws {
        let inventory = try inventory(threeHosts)
        let made = try ClusterCAs.creatingIfMissing(directory("one"), inventory)
        var store = try CAStore(directory("one").pki, .peer)
        try store.createNext(now: made.now, seconds: 86_400)
        let encrypted = CAArchive.encrypted(try CAArchive.files(of: directory("one")), to: [key.recipient])

        let other = AgeIdentity.generate()
        let refused = #expect(throws: PKIError.self) { try CAArchive(encrypted: encrypted, [other], source: "x.age") }
        #expect(refused?.description.contains("no key can decrypt the file") == true)
        let archive = try CAArchive(encrypted: encrypted, [key], source: "x.age")
        let foreign = #expect(throws: PKIError.self) { try archive.install(in: directory("two", "other"), of: "other") }
        #expect(foreign?.description.contains("does not belong to cluster other") == true)
        #expect(try FileSystem.namesIfExists(in: directory("two", "other").root).isEmpty, "nothing is left of what was refused")

        try archive.install(in: directory("two"), of: "main")
        let there = try ClusterCAs(directory("two"), inventory)
        #expect(there.agents.certificate.fingerprint == made.agents.certificate.fingerprint)
        #expect(try CAStore(directory("two").pki, .peer).names == store.names)
        #expect(try Set(made.issuedIndex.all(now: made.now).map(\.serial)).isSubset(of: there.issuedIndex.all(now: made.now).map(\.serial)))
        #expect(try FileSystem.readWithMode(directory("two").pki + "/agent-ca.key").mode & 0o077 == 0)
        let again = #expect(throws: PKIError.self) { try archive.install(in: directory("two"), of: "main") }
        #expect(again?.description.contains("already exists") == true)
    }
}
