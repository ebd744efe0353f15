import BackupModel
import Crypto
import Glibc
import IO
import Inventory
import InventorySupport
import Linux
import Operations
import Primitives
import TestSupport
import Testing

@testable import CoveyCLI

/// The CAs of one machine are exported in a recovery kit, and imported on another one.
@Suite struct RecoveryKitTests {
    private let base = temporaryDirectory("recovery-kit")
    private let key = AgeIdentity.generate()
    private let uid = String(repeating: "a1", count: 16)

    private func directory(_ machine: String, uid: String? = nil) throws -> StateDirectory {
        try StateDirectory("\(base)/\(machine)", cluster: "main", uid: uid ?? self.uid)
    }

    @Test func `another machine can import the CAs, even during a rotation`() throws {
        let inventory = try InventoryDocument(parsing: threeHosts).withUID(uid).inventory
        let made = try ClusterCAs.creatingIfMissing(directory("one"), inventory)
        var store = try CAStore(directory("one").pki, .peer)
        try store.createNext(now: made.now, seconds: 86_400)
        let encrypted = RecoveryKit.encrypted(try RecoveryKit.files(of: directory("one")), to: [key.recipient])

        let other = AgeIdentity.generate()
        let refused = #expect(throws: PKIError.self) { try RecoveryKit(encrypted: encrypted, [other], source: "x.age") }
        #expect(refused?.description.contains("no key can decrypt the file") == true)
        let kit = try RecoveryKit(encrypted: encrypted, [key], source: "x.age")
        let otherUID = String(repeating: "b2", count: 16)
        let namesake = try InventoryDocument(parsing: threeHosts).withUID(otherUID).inventory
        let foreign = #expect(throws: PKIError.self) { try kit.install(in: directory("two", uid: otherUID), of: namesake) }
        #expect(foreign?.description.contains("does not belong to cluster \(otherUID)") == true)
        #expect(try FileSystem.namesIfExists(in: directory("two", uid: otherUID).root).isEmpty, "a refused import writes nothing")

        try kit.install(in: directory("two"), of: inventory)
        let there = try ClusterCAs(directory("two"), inventory)
        #expect(try directory("two").uid == uid)
        #expect(there.agents.certificate.fingerprint == made.agents.certificate.fingerprint)
        #expect(try CAStore(directory("two").pki, .peer).names == store.names)
        #expect(try Set(made.issuedIndex.all(now: made.now).map(\.serial)).isSubset(of: there.issuedIndex.all(now: made.now).map(\.serial)))
        #expect(try FileSystem.readWithMode(directory("two").pki + "/agent-ca.key").mode & 0o077 == 0)
        let again = #expect(throws: PKIError.self) { try kit.install(in: directory("two"), of: inventory) }
        #expect(again?.description.contains("already exists") == true)
    }

    @Test func `the inventory of a kit has the UID and the SSH settings, but no hooks`() throws {
        let text = """
            metadata: {name: main}
            spec:
              hosts: {kv1: 10.0.0.11, kv2: 10.0.0.12, kv3: 10.0.0.13}
              ssh: {user: admin, port: 2222}
              hooks:
                beforeStep: [/bin/false]

            """
        let original = try InventoryDocument(parsing: text).withUID(uid).inventory
        try #require(!original.hooks.isEmpty)
        _ = try ClusterCAs.creatingIfMissing(directory("one"), original)
        let files = try RecoveryKit.files(of: directory("one")) + [OperatorBundleFile(OperatorBundleFile.inventory, Array(text.utf8))]
        let restored = try #require(try RecoveryKit(files)?.inventory()).inventory
        #expect(restored.hooks.isEmpty && restored.uid == uid && restored.hosts.count == 3 && restored.ssh == original.ssh)
    }
}
