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

/// The authorities of one machine are sealed, and read on another one.
@Suite struct AuthorityArchiveTests {
    private let base = temporaryFolder("authorities")
    private let key = AgeIdentity.generate()

    private func folder(_ machine: String, _ cluster: String = "main") -> StateFolder {
        StateFolder("\(base)/\(machine)", cluster: cluster)
    }

    @Test func `another machine can import the CAs, even during a rotation`() throws {
        let inventory = try inventory(threeHosts)
        let made = try FleetAuthorities.making(folder("one"), inventory)
        var shelf = try AuthorityShelf(folder("one").pki, .peer)
        try shelf.makeNext(now: made.now, seconds: 86_400)
        let sealed = AuthorityArchive.sealed(try AuthorityArchive.files(of: folder("one")), to: [key.recipient])

        let other = AgeIdentity.generate()
        let refused = #expect(throws: PKIError.self) { try AuthorityArchive(sealed: sealed, [other], source: "x.age") }
        #expect(refused?.description.contains("no key can decrypt the file") == true)
        let archive = try AuthorityArchive(sealed: sealed, [key], source: "x.age")
        let foreign = #expect(throws: PKIError.self) { try archive.place(in: folder("two", "other"), of: "other") }
        #expect(foreign?.description.contains("does not belong to cluster other") == true)
        #expect(FileSystem.namesIfReadable(in: folder("two", "other").root).isEmpty, "nothing is left of what was refused")

        try archive.place(in: folder("two"), of: "main")
        let there = try FleetAuthorities(folder("two"), inventory)
        #expect(there.agents.certificate.fingerprint == made.agents.certificate.fingerprint)
        #expect(try AuthorityShelf(folder("two").pki, .peer).names == shelf.names)
        #expect(Set(made.book.all(now: made.now).map(\.serial)).isSubset(of: there.book.all(now: made.now).map(\.serial)))
        #expect(try FileSystem.readWithMode(folder("two").pki + "/agent-ca.key").mode & 0o077 == 0)
        let again = #expect(throws: PKIError.self) { try archive.place(in: folder("two"), of: "main") }
        #expect(again?.description.contains("already exists") == true)
    }
}
