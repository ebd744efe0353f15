// Connections between members that authenticate each other with certificates.

import Crypto
import Glibc
import Linux
import Primitives
import Raft
import RaftTransport
import TLS
import Testing

/// Certificates in a test's own directory.
private struct Certificates {
    let directory: String
    let ca: CertificateAuthority
    private let now = Int64(time(nil))

    init(_ directory: String, _ name: String = "ca") throws {
        self.directory = directory
        ca = try CertificateAuthority.create(name: name, now: now, validitySeconds: 86400)
        try FileSystem.write(ca.certificate.pem, to: "\(directory)/\(name).pem", mode: 0o600)
    }

    func issue(_ name: String, hosts: [String]) throws {
        let key = try PrivateKey.generate(.p256)
        let certificate = try ca.issue(
            CertificateTemplate(commonName: name, hosts: hosts, usages: [.server, .client], now: now, validitySeconds: 86400),
            for: key)
        try FileSystem.write(key.pem, to: "\(directory)/\(name).key", mode: 0o600)
        try FileSystem.write(certificate.pem, to: "\(directory)/\(name).pem", mode: 0o600)
    }

    func server(_ name: String, change: (inout TLSConfiguration) -> Void = { _ in }) throws -> TLSContext {
        var configuration = TLSConfiguration.server(
            certificate: "\(directory)/\(name).pem", key: "\(directory)/\(name).key", trustedCA: "\(directory)/ca.pem")
        change(&configuration)
        return try TLSContext(configuration)
    }

    func client(_ name: String, ca: String = "ca") throws -> TLSContext {
        var configuration = TLSConfiguration.client(
            trustedCA: "\(directory)/\(ca).pem", certificate: "\(directory)/\(name).pem", key: "\(directory)/\(name).key")
        // As members dial: without the extension.
        configuration.applicationProtocols = []
        return try TLSContext(configuration)
    }
}

private func pair(
    _ test: TestLoop, dials: TLSContext, listens: TLSContext, goodServer: TLSContext, goodClient: TLSContext
) throws -> (dialler: TestMember, listener: TestMember) {
    let dialler = try TestMember(test.loop, 0xa1, directory: test.directory, tlsServer: goodServer, tlsClient: dials)
    let listener = try TestMember(test.loop, 0xb2, directory: test.directory, tlsServer: listens, tlsClient: goodClient)
    test.members += [dialler, listener]
    dialler.transport.setPeer(listener.id, urls: [listener.url])
    return (dialler, listener)
}

@Suite struct TLSTransportTests {
    @Test func `streams, posts and snapshots over TLS`() throws {
        let test = try TestLoop()
        let certificates = try Certificates(test.directory)
        try certificates.issue("member", hosts: ["127.0.0.1"])
        let (server, client) = (try certificates.server("member"), try certificates.client("member"))
        let (a, b) = try pair(test, dials: client, listens: server, goodServer: server, goodClient: client)
        a.transport.send([Message(.vote, to: b.id, from: a.id, term: 1)])
        #expect(test.run { b.messages.count == 1 }, "\(a.reports) \(b.reports)")
        b.transport.setPeer(a.id, urls: [a.url])
        #expect(test.run { a.hasStreams(to: b) && b.hasStreams(to: a) }, "\(a.reports) \(b.reports)")
        var append = Message(.append, to: b.id, from: a.id, term: 1)
        append.entries = [Entry(term: 1, index: 1, data: Bytes(repeating: 9, count: 5 << 20))]
        a.transport.send([append])
        #expect(test.run { b.messages.contains(append) })
        var message = Message(.snapshot, to: b.id, from: a.id, term: 1)
        message.snapshot = Snapshot(metadata: SnapshotMetadata(index: 7, term: 1))
        a.transport.sendSnapshot(message, database: ZeroDatabase(20 << 20))
        #expect(test.run { a.snapshotResults == [true] && b.snapshots.count == 1 })
    }

    @Test func `a peer with another CA, no certificate or no TLS is rejected`() throws {
        let test = try TestLoop()
        let certificates = try Certificates(test.directory)
        try certificates.issue("member", hosts: ["127.0.0.1"])
        let others = try Certificates(test.directory, "other")
        try others.issue("outsider", hosts: ["127.0.0.1"])
        let (server, client) = (try certificates.server("member"), try certificates.client("member"))
        // Trusts the listener, and is not trusted itself.
        let outsider = try certificates.client("outsider")
        let (a, b) = try pair(test, dials: outsider, listens: server, goodServer: server, goodClient: client)
        b.transport.setPeer(a.id, urls: [a.url])
        #expect(test.run { a.reports.contains { $0.contains("TLS") || $0.contains("closed") } }, "\(a.reports)")
        #expect(b.transport.streamCount(to: a.id) == 0 && a.transport.activeSince(b.id) == nil)
        let plain = RawConnection(test.loop, port: b.port, Bytes("GET /members HTTP/1.1\r\nHost: x\r\n\r\n".utf8))
        #expect(test.run { plain.isClosed })
        #expect(!plain.text.contains("200"))
        #expect(b.endpoints.isEmpty)
    }

    @Test(arguments: [
        (["127.0.0.1"], true), (["10.9.8.7"], false), ([], true), (["localhost"], true), (["other.invalid"], false),
    ]) func `a dialler's certificate must fit its address`(_ hosts: [String], _ fits: Bool) throws {
        let test = try TestLoop()
        let certificates = try Certificates(test.directory)
        try certificates.issue("member", hosts: ["127.0.0.1"])
        try certificates.issue("dialler", hosts: hosts)
        let (server, client) = (try certificates.server("member"), try certificates.client("member"))
        let (a, b) = try pair(
            test, dials: try certificates.client("dialler"), listens: server, goodServer: server, goodClient: client)
        b.transport.setPeer(a.id, urls: [a.url])
        if fits {
            #expect(test.run { a.transport.activeSince(b.id) != nil }, "\(a.reports) \(b.reports)")
        } else {
            let why =
                hosts == ["10.9.8.7"]
                ? "x509: certificate is valid for 10.9.8.7, not 127.0.0.1"
                : "tls: \"127.0.0.1\" does not match any of DNSNames [\"other.invalid\"]"
            #expect(
                test.run { b.reports.contains { $0.contains("its certificate does not match") && $0.hasSuffix(why) } },
                "\(a.reports) \(b.reports)")
            #expect(a.transport.activeSince(b.id) == nil && b.transport.streamCount(to: a.id) == 0)
        }
    }

    @Test func `a host with several addresses dials from the one in its certificate`() throws {
        let test = try TestLoop()
        let certificates = try Certificates(test.directory)
        try certificates.issue("member", hosts: ["127.0.0.1"])
        try certificates.issue("dialler", hosts: ["127.0.0.2"])
        let (server, client) = (try certificates.server("member"), try certificates.client("member"))
        let listener = try TestMember(test.loop, 0xb2, directory: test.directory, tlsServer: server, tlsClient: client)
        let dialler = try TestMember(
            test.loop, 0xa1, directory: test.directory, tlsServer: server, tlsClient: try certificates.client("dialler"),
            dialsFrom: "127.0.0.2")
        test.members += [dialler, listener]
        dialler.transport.setPeer(listener.id, urls: [listener.url])
        listener.transport.setPeer(dialler.id, urls: [dialler.url])
        #expect(test.run { dialler.transport.activeSince(listener.id) != nil }, "\(dialler.reports) \(listener.reports)")
        #expect(!listener.reports.contains { $0.contains("its certificate does not match") })
    }

    @Test func `only allowed names get in`() throws {
        let test = try TestLoop()
        let certificates = try Certificates(test.directory)
        try certificates.issue("member", hosts: ["127.0.0.1"])
        try certificates.issue("guest", hosts: ["127.0.0.1"])
        let server = try certificates.server("member") { $0.allowedCommonNames = ["member"] }
        let client = try certificates.client("member")
        let (guest, host) = try pair(
            test, dials: try certificates.client("guest"), listens: server, goodServer: server, goodClient: client)
        host.transport.setPeer(guest.id, urls: [guest.url])
        #expect(test.run { host.transport.activeSince(guest.id) != nil })
        #expect(test.run { !guest.reports.isEmpty })
        #expect(guest.transport.activeSince(host.id) == nil)
    }
}

@Suite struct ProbeTimeTests {
    @Test(
        arguments: [
            (0, "1970-01-01T00:00:00Z"), (1_795_227_749_679_231_598, "2026-11-21T02:22:29.679231598Z"),
            (951_782_400_500_000_000, "2000-02-29T00:00:00.5Z"), (4_102_444_799_000_000_001, "2099-12-31T23:59:59.000000001Z"),
        ] as [(UInt64, String)]) func `times are written as members write them, and read`(_ time: UInt64, _ text: String)
    {
        #expect(ProbeTimestamp.text(time) == text)
        #expect(ProbeTimestamp.parse(text[...]) == Int64(time))
        #expect(ProbeResponse.time(String(decoding: ProbeResponse.encode(time), as: UTF8.self)) == Int64(time))
    }

    @Test func `times of other zones`() {
        #expect(ProbeTimestamp.parse("2026-11-21T03:22:29.679231598+01:00") == 1_795_227_749_679_231_598)
        #expect(ProbeTimestamp.parse("2026-11-20T18:52:29.679231598-07:30") == 1_795_227_749_679_231_598)
        for text in [
            "", "now", "2026-11-21", "2026-11-21T02:22Z", "2026-13-21T02:22:29Z", "9999-01-01T00:00:00Z",
            "2026-11-21T02:22:29+9999999999999999:00",
        ] {
            #expect(ProbeTimestamp.parse(text[...]) == nil)
            #expect(ProbeResponse.time("{\"Now\":\"\(text)\"}") == nil)
        }
    }
}
