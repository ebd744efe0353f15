import Crypto
import Glibc
import IO
import JSON
import Linux
import Primitives
import Rules
import TestSupport
import Testing

/// The CA files on the operator's machine during a rotation, and the clients that still need the old CA.
@Suite struct CAStoreTests {
    private let directory = temporaryDirectory("ca-store")
    private let now = Int64(time(nil))

    private func begin(_ role: CAKind) throws -> CAStore {
        let first = try CertificateAuthority.create(name: "main \(role) CA", organizations: ["main"], now: now, validitySeconds: 86_400)
        try FileSystem.write(first.key.pem, to: "\(directory)/\(role)-ca.key", mode: 0o600)
        try FileSystem.write(first.certificate.pem, to: "\(directory)/\(role)-ca.crt", mode: 0o644)
        return try CAStore(directory, role)
    }

    /// The CA that currently issues, with its key.
    private func ca(_ role: CAKind) throws -> CertificateAuthority {
        try CertificateAuthority(
            certificate: Certificate.load("\(directory)/\(role)-ca.crt")[0],
            key: PrivateKey.load("\(directory)/\(role)-ca.key", mustBePrivate: true))
    }

    @Test func `after a rotation, clients that trust only the previous CA accept new certificates`() throws {
        var store = try begin(.client)
        let old = store.current
        try store.createNext(now: now, seconds: 86_400)
        #expect(store.names == .init(current: "main client CA", next: "main client CA G2"))
        #expect(try Certificate.chain(pem: store.bundle).map(\.commonName) == ["main client CA", "main client CA G2"])
        try store.promoteNext(isBridged: true, operators: ["a1", "b2"], now: now)
        #expect(store.names == .init(current: "main client CA G2", former: "main client CA"))
        #expect(try store.previousOperatorSerials() == ["a1", "b2"])
        let leaf = try ca(.client).issue(
            CertificateTemplate(commonName: "kv1", hosts: ["10.0.0.1"], now: now, validitySeconds: 600), for: .generate())
        let bridge = try Certificate.chain(pem: store.crossCertificate)
        func problem(_ chain: [Certificate], _ trusted: [Certificate]) -> String? {
            CertificateChainVerifier.verificationError(chain, trusted: trusted, usages: [.server, .client], at: now)
        }
        #expect(problem([leaf] + bridge, [old]) == nil, "a client that trusts only the old CA")
        #expect(problem([leaf] + bridge, [store.current]) == nil && problem([leaf], [old]) != nil)
        try store.retirePrevious()
        #expect(try store.names == .init(current: "main client CA G2") && store.previousOperatorSerials().isEmpty)
        #expect(try FileSystem.namesIfExists(in: directory + "/retired").count == 2)
        // A second rotation, without a cross-certificate, as for a key that may have been stolen.
        try store.createNext(now: now, seconds: 86_400)
        try store.promoteNext(isBridged: false, operators: [], now: now)
        #expect(store.current.commonName == "main client CA G3" && store.crossCertificate.isEmpty)
    }

    @Test func `a CA without its key can be rotated away, without a cross-certificate`() throws {
        _ = try begin(.client)
        try FileSystem.remove(directory + "/client-ca.key")
        var store = try CAStore(directory, .client)
        #expect(try store.issuer() == nil)
        try store.createNext(now: now, seconds: 86_400)
        try store.promoteNext(isBridged: true, operators: [], now: now)
        #expect(try store.issuer()?.certificate.commonName == "main client CA G2" && store.crossCertificate.isEmpty)
        try store.retirePrevious()
        #expect(try store.retired().map(\.commonName) == ["main client CA"])
    }

    @Test func `a crash between two renames leaves one CA with its matching key`() throws {
        var store = try begin(.peer)
        try store.createNext(now: now, seconds: 86_400)
        // The files as `promoteNext` leaves them before its first rename, and between the two renames.
        for name in ["key", "crt"] {
            try FileSystem.write(FileSystem.read("\(directory)/peer-ca.\(name)"), to: "\(directory)/peer-ca.former.\(name)", mode: 0o600)
        }
        for hasMovedKey in [false, true] {
            let copy = temporaryDirectory("ca-store-copy")
            for name in try FileSystem.namesIfExists(in: directory) {
                try FileSystem.write(FileSystem.read("\(directory)/\(name)"), to: "\(copy)/\(name)", mode: 0o600)
            }
            if hasMovedKey { #expect(rename(copy + "/peer-ca.next.key", copy + "/peer-ca.key") == 0) }
            let repaired = try CAStore(copy, .peer)
            #expect(repaired.names == .init(current: "main peer CA G2", former: "main peer CA"))
            #expect(repaired.current.belongs(to: try PrivateKey.load(copy + "/peer-ca.key")))
        }
    }

    @Test func `members report which clients still need the old CA`() throws {
        func client(_ subject: String, _ ca: String, open: Int, last: Int64, _ address: String = "10.0.0.9") -> JSONValue {
            .object([
                .init("ca", .string("CN=\(ca),O=main")), .init("subject", .string(subject)),
                .init("address", .string(address)),
                .init("open", .number(open)), .init("last", .number(last)),
            ])
        }
        let usage = try #require(
            ClientCertificateUsage(
                .object([
                    .init("now", .number(5_000)), .init("completeSince", .number(1_000)), .init("requester", .string("10.0.0.5")),
                    .init(
                        "clients",
                        .array([
                            client("CN=app", "CA", open: 0, last: 4_900), client("CN=idle", "CA", open: 2, last: 1_000),
                            client("CN=gone", "CA", open: 0, last: 2_000), client("CN=new", "CA G2", open: 1, last: 4_900),
                            client("CN=root,OU=host:kv1,OU=cluster:00,O=main", "CA", open: 1, last: 4_900),
                            client("CN=root,O=main", "CA", open: 0, last: 4_999, "10.0.0.5"),
                            client("CN=root,O=main", "CA", open: 0, last: 4_999, "10.0.0.6"),
                        ])),
                ])))
        func needing(_ quiet: Int64, _ waived: Set<String> = []) -> [String] {
            usage.clientsDependingOn("CA", of: "kv1", quiet: quiet, waived: waived).map(\.name)
        }
        #expect(needing(600) == ["app", "idle", "root"])
        #expect(needing(3_600) == ["app", "idle", "gone", "root"])
        #expect(needing(600, ["app", "10.0.0.6"]) == ["idle"])
        #expect(needing(0) == ["idle"], "a connected client always counts")
        #expect(needing(86_400, ["app", "idle", "gone", "root"]) == ["(kv1 has recorded clients for only 4000 s)"])
        #expect(ClientCertificateUsage(.object([])) == nil)
    }
}
