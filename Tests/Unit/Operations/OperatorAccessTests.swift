// Which machines have CAs, and how an operator gets access without them.

import AgentProtocol
import Crypto
import GRPC
import Glibc
import Inventory
import JSON
import Linux
import Protobuf
import TestSupport
import Testing

@testable import CoveyCLI
@testable import IO
@testable import Operations
@testable import Rules

@Suite struct OperatorAccessTests {
    private let base = temporaryDirectory("access")
    private let inventory: Inventory

    init() throws {
        let text = "metadata: {name: main}\nspec: {hosts: {kv1: 10.0.0.1, kv2: 10.0.0.2, kv3: 10.0.0.3}}\n"
        inventory = try InventoryFile.parse(Array(text.utf8), "test").inventory
    }

    private func machine(_ name: String) throws -> StateDirectory { try StateDirectory("\(base)/\(name)", cluster: "main", uid: nil) }

    @Test func `only enrollment creates CAs`() throws {
        let failure = #expect(throws: PKIError.self) { try ClusterCAs(machine("c"), inventory) }
        #expect(failure.map { "\($0)" }?.contains("covey operator request") == true)
        #expect(try !FileSystem.exists(machine("c").root), "nothing is left that looks like one")
        #expect(throws: PKIError.self) { try CallerIdentity.ofOperator(machine("c"), inventory) }
    }

    @Test func `an operator gets access without the CA keys, under a reserved name`() throws {
        let root = try ClusterCAs.creatingIfMissing(machine("a"), inventory)
        let theirs = try machine("colleague")
        var request = try OperatorCertificateGrant.request("alice", "main", theirs)
        #expect(OperatorCSR(request.json) == request)
        let grant = try OperatorCertificateGrant(request, by: root, seconds: 3600)
        try #require(OperatorCertificateGrant(grant.json) == grant)
        try grant.accept(theirs)
        let identity = try CallerIdentity.ofOperator(theirs, inventory)
        #expect(identity.caSet == nil && !ClusterCAs.areOnThisMachine(theirs))
        let leaf = try Certificate.load(identity.toAgents.certificate)[0]
        #expect(leaf.commonName == "operator:alice" && leaf.issuer == root.agents.certificate.subject)
        #expect(Principal(commonName: leaf.commonName) == .operator("alice") && Principal(commonName: "operators") == nil)
        #expect(try Certificate.load(identity.toMembers.certificate)[0].commonName == "root")
        #expect(try grant.entries().map(\.owner) == ["operator alice", "operator alice"])
        // The name in the request differs from the one in its CSR.
        request.name = "bob"
        #expect(throws: PKIError.self) { try OperatorCertificateGrant(request, by: root, seconds: 3600) }
        #expect(throws: PKIError.self) { try grant.accept(machine("outsider")) }
    }

}
