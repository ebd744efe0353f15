// TLS between our own client and server: who may connect to whom, what each side reports when it may not, and what happens when the
// files change. The tests make their own certificates.

import Crypto
import Glibc
import Linux
import Primitives
import TLS
import TestSupport
import Testing

private let good = "established / established"

struct TLSTests {
    @Test(arguments: [1, 7, 1000, Int.max])
    func `data crosses both ways however the bytes are cut`(_ chunk: Int) throws {
        let directory = CertificateDirectory()
        let ca = try directory.ca()
        try directory.issue(ca, "server")
        try directory.issue(ca, "client")
        var pair = try handshake(directory.client("client"), directory.server(ca: "ca"), chunk: chunk)
        #expect(pair.outcome == good)
        #expect(pair.client.negotiatedProtocol == "h2" && pair.server.negotiatedProtocol == "h2")
        #expect(pair.client.version == "TLSv1.3")
        #expect(pair.server.peer()?.commonName == "client")
        #expect(pair.server.peerCommonName == "client")
        #expect(pair.server.peer()?.chain.map(\.commonName) == ["client", "ca"])
        let large = (0..<(chunk == 1 ? 3000 : 100_000)).map { UInt8(truncatingIfNeeded: $0 * 7) }
        #expect(pair.client.encrypt(large.rawSpan, cipher: &pair.toServer))
        #expect(pair.server.encrypt(Array("hello".utf8).rawSpan, cipher: &pair.toClient))
        pair.run(chunk: chunk)
        #expect(pair.atServer == large)
        #expect(pair.atClient == Array("hello".utf8))
        pair.client.shutdown(cipher: &pair.toServer)
        pair.run(chunk: chunk)
        #expect(pair.outcome == "closed / closed")
        #expect(!pair.server.encrypt(large.rawSpan, cipher: &pair.toClient))
    }

    struct VersionCase: Sendable, CustomTestStringConvertible {
        var client: (TLSVersion, TLSVersion?)
        var server: (TLSVersion, TLSVersion?)
        var version: String?
        var testDescription: String { "\(client) with \(server)" }
    }

    @Test(arguments: [
        VersionCase(client: (.tls12, nil), server: (.tls12, nil), version: "TLSv1.3"),
        VersionCase(client: (.tls12, .tls12), server: (.tls12, nil), version: "TLSv1.2"),
        VersionCase(client: (.tls12, nil), server: (.tls12, .tls12), version: "TLSv1.2"),
        VersionCase(client: (.tls13, nil), server: (.tls13, nil), version: "TLSv1.3"),
        VersionCase(client: (.tls12, .tls12), server: (.tls13, nil), version: nil),
        VersionCase(client: (.tls13, nil), server: (.tls12, .tls12), version: nil),
    ])
    func `versions are negotiated within both sides' bounds`(_ row: VersionCase) throws {
        let directory = CertificateDirectory()
        try directory.issue(try directory.ca(), "server")
        var client = directory.client(), server = directory.server()
        (client.minimumVersion, client.maximumVersion) = row.client
        (server.minimumVersion, server.maximumVersion) = row.server
        let pair = try handshake(client, server)
        if let version = row.version {
            #expect(pair.outcome == good)
            #expect(pair.client.version == version && pair.server.version == version)
        } else {
            #expect(pair.client.state == .failed && pair.server.state == .failed)
            guard case .negotiationFailed? = pair.server.reason else { Issue.record("\(pair.outcome)"); return }
        }
    }

    @Test func `cipher suites are taken by Go's names`() throws {
        let directory = CertificateDirectory()
        let ca = try directory.ca()
        try directory.issue(ca, "server")
        try directory.issue(ca, "rsa", kind: .rsa(bits: 2048))
        func suite(_ names: [String], server name: String = "server") throws -> String {
            var server = directory.server(name)
            server.maximumVersion = .tls12
            server.cipherSuites = names
            let pair = try handshake(directory.client(), server)
            return pair.client.isEstablished ? pair.client.cipherSuite : pair.outcome
        }
        #expect(try suite(["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]) == "ECDHE-ECDSA-AES128-GCM-SHA256")
        #expect(
            try suite(["TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"], server: "rsa").hasPrefix(
                "ECDHE-RSA-AES"))
        #expect(try suite(["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]).contains("no shared cipher"), "the key is ECDSA")
        var server = directory.server()
        server.cipherSuites = ["BOGUS"]
        #expect(throws: TLSError.cipherSuite(.init(name: "BOGUS"))) { try TLSContext(server) }
        #expect("\(TLSError.cipherSuite(.init(name: "BOGUS")))" == "unexpected TLS cipher suite \"BOGUS\"")
        server.cipherSuites = ["TLS_RSA_WITH_AES_128_CBC_SHA"]
        #expect(throws: TLSError.self) { try TLSContext(server) }
        server.cipherSuites = ["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]
        server.minimumVersion = .tls13
        #expect(throws: TLSError.configuration("cipher suites cannot be configured when only TLS1.3 is enabled")) { try TLSContext(server) }
        server.cipherSuites = []
        server.maximumVersion = .tls12
        #expect(throws: TLSError.configuration("min version (TLS1.3) is greater than max version (TLS1.2)")) { try TLSContext(server) }
    }

    @Test func `clients need a certificate from the trusted CA where one is required`() throws {
        let directory = CertificateDirectory()
        let ca = try directory.ca(), other = try directory.ca("other")
        try directory.issue(ca, "server")
        try directory.issue(ca, "client")
        try directory.issue(other, "untrusted")
        try directory.issue(ca, "expired", validity: -10)
        try directory.issue(ca, "future", notBefore: directory.now + 10_000)
        try directory.issue(ca, "server-only", usages: [.server])
        func run(_ name: String?, tls12: Bool) throws -> TLSPair {
            var server = directory.server(ca: "ca")
            if tls12 { server.maximumVersion = .tls12 }
            return try handshake(directory.client(name), server)
        }
        for tls12 in [true, false] {
            #expect(try run("client", tls12: tls12).outcome == good)
            #expect(try run(nil, tls12: tls12).server.reason == .noCertificate)
            #expect(try run("untrusted", tls12: tls12).server.reason == .certificate(.unknownCA))
            #expect(try run("expired", tls12: tls12).server.reason == .certificate(.expired))
            #expect(try run("future", tls12: tls12).server.reason == .certificate(.notYetValid))
            #expect(try run("server-only", tls12: tls12).server.reason == .certificate(.wrongUsage))
            let refused = try run("untrusted", tls12: tls12)
            guard case .refusedByPeer? = refused.client.reason else { Issue.record("\(refused.outcome)"); continue }
        }
        #expect(
            try handshake(directory.client("untrusted"), directory.server()).outcome == good,
            "a certificate that is not requested is not verified")
        #expect(try handshake(directory.client("client"), directory.server()).server.peer() == nil)
    }

    @Test(arguments: [
        ("127.0.0.1", true), ("localhost", true), ("::1", true), ("[::1]", true), ("x.example.org", true),
        ("127.0.0.2", false), ("example.org", false), ("a.b.example.org", false), ("server", false), ("LOCALHOST", true),
    ])
    func `clients verify the host they dial`(_ host: String, _ fits: Bool) throws {
        let directory = CertificateDirectory()
        try directory.issue(try directory.ca(), "server", hosts: ["127.0.0.1", "::1", "localhost", "*.example.org"])
        let pair = try handshake(directory.client(), directory.server(), host: host)
        if fits {
            #expect(pair.outcome == good)
        } else {
            #expect(pair.client.reason == .certificate(.wrongHost(wanted: host)))
        }
        var skipping = directory.client(ca: nil)
        skipping.verification = .none
        #expect(try handshake(skipping, directory.server(), host: host).outcome == good)
        var named = directory.client()
        named.serverName = "localhost"
        let other = try handshake(named, directory.server(), host: host)
        #expect(other.outcome == good)
        #expect(other.server.requestedServerName == "localhost")
    }

    /// As with Go's tools, the certificates identify their issuer only by name.
    @Test(.enabled(if: access("/usr/bin/openssl", X_OK) == 0))
    func `a CA and its certificates may have the same name, and the signature decides`() throws {
        let directory = CertificateDirectory()
        func openssl(_ words: String) {
            let run = Subprocess.run("/bin/sh", ["-c", "cd \(directory.path) && /usr/bin/openssl \(words)"])
            #expect(run.status == 0, "\(run.output)")
        }
        let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /O=etcd"
        try directory.write("names", Array("subjectAltName=IP:127.0.0.1\nkeyUsage=digitalSignature\n".utf8))
        for ca in ["ca", "other"] {
            openssl("req -x509 \(key) -keyout \(ca).key -out \(ca).pem -days 2 -addext keyUsage=keyCertSign")
            openssl("req \(key) -keyout of-\(ca).key -out r.csr")
            openssl(
                "x509 -req -in r.csr -CA \(ca).pem -CAkey \(ca).key -set_serial 7 -days 1 -extfile names "
                    + "-out of-\(ca).pem")
        }
        #expect(try handshake(directory.client("of-ca"), directory.server("of-ca", ca: "ca")).outcome == good)
        #expect(try handshake(directory.client(), directory.server("of-other")).client.reason == .certificate(.unknownCA))
        #expect(
            try handshake(directory.client("of-other"), directory.server("of-ca", ca: "ca")).server.reason == .certificate(.unknownCA))
        #expect(try handshake(directory.client("of-ca"), directory.server("of-ca", ca: "ca")).server.peer()?.chain.count == 2)
        let elsewhere = try handshake(directory.client(), directory.server("of-ca"), host: "127.0.0.2")
        #expect(elsewhere.client.reason == .certificate(.wrongHost(wanted: "127.0.0.2")))
    }

    @Test func `servers that clients cannot trust are refused`() throws {
        let directory = CertificateDirectory()
        let ca = try directory.ca(), other = try directory.ca("other")
        try directory.issue(ca, "server")
        try directory.issue(other, "untrusted")
        try directory.issue(ca, "expired", validity: -10)
        try directory.issue(ca, "client-only", usages: [.client])
        #expect(try handshake(directory.client(ca: "other"), directory.server()).client.reason == .certificate(.unknownCA))
        #expect(try handshake(directory.client(), directory.server("untrusted")).client.reason == .certificate(.unknownCA))
        #expect(try handshake(directory.client(), directory.server("expired")).client.reason == .certificate(.expired))
        #expect(try handshake(directory.client(), directory.server("client-only")).client.reason == .certificate(.wrongUsage))
        var both = directory.client()
        both.trustedCAFiles.append(directory.file("other.pem"))
        #expect(try handshake(both, directory.server("untrusted")).outcome == good)
    }

    @Test func `revoked serials, common names and hosts are checked on both sides`() throws {
        let directory = CertificateDirectory()
        let ca = try directory.ca()
        let serverCertificate = try directory.issue(ca, "server")
        let revoked = try directory.issue(ca, "revoked")
        try directory.issue(ca, "client", hosts: ["client.example.org", "10.0.0.9"])
        try directory.write("crl.pem", try ca.revoke([revoked.serial], number: 1, now: directory.now, validitySeconds: 60).pem)
        try directory.write(
            "crl.der", try ca.revoke([serverCertificate.serial], number: 2, now: directory.now, validitySeconds: 60).der)
        var server = directory.server(ca: "ca")
        server.revocationFile = directory.file("crl.pem")
        #expect(try handshake(directory.client("client"), server).outcome == good)
        let serial = Hexadecimal.encode(revoked.serial)
        #expect(try handshake(directory.client("revoked"), server).server.reason == .certificate(.revoked(serial: serial)))
        var careful = directory.client("client")
        careful.revocationFile = directory.file("crl.der")
        guard case .certificate(.revoked)? = try handshake(careful, server).client.reason else { Issue.record("not revoked"); return }

        server.revocationFile = ""
        server.allowedCommonNames = ["admin", "client"]
        #expect(try handshake(directory.client("client"), server).outcome == good)
        server.allowedCommonNames = ["admin"]
        #expect(
            try handshake(directory.client("client"), server).server.reason
                == .certificate(.commonName(found: "client", allowed: ["admin"])))
        server.allowedCommonNames = []
        for host in ["client.example.org", "10.0.0.9"] {
            server.allowedHosts = ["nobody", host]
            #expect(try handshake(directory.client("client"), server).outcome == good)
        }
        server.allowedHosts = ["client"]
        #expect(try handshake(directory.client("client"), server).server.reason == .certificate(.hostNotAllowed(allowed: ["client"])))
    }

    @Test func `revocation is detected on an open connection`() throws {
        let directory = CertificateDirectory()
        let ca = try directory.ca()
        try directory.issue(ca, "server")
        let (leaving, staying) = (try directory.issue(ca, "leaving"), try directory.issue(ca, "staying"))
        func revoke(_ serials: [[UInt8]]) throws {
            try directory.write("crl.pem", try ca.revoke(serials, number: 1, now: directory.now, validitySeconds: 60).pem)
        }
        try revoke([])
        var configuration = directory.server(ca: "ca")
        configuration.revocationFile = directory.file("crl.pem")
        for (name, isRevoked) in [("leaving", true), ("staying", false)] {
            try revoke([])
            let context = try TLSContext(configuration)
            var pair = TLSPair(try TLSContext(directory.client(name)).makeClientSession(host: "127.0.0.1"), context.makeServerSession())
            pair.run()
            #expect(pair.outcome == good)
            try revoke([leaving.serial])
            #expect(pair.server.isRevoked == isRevoked, "\(name)")
        }
        #expect(leaving.serial != staying.serial)
    }

    @Test func `removing a CA marks exactly its connections as distrusted`() throws {
        let directory = CertificateDirectory()
        let old = try directory.ca("old"), new = try directory.ca("new")
        try directory.issue(old, "server")
        try directory.issue(old, "late")
        try directory.issue(new, "renewed")
        func trust(_ all: [CertificateAuthority]) throws { try directory.write("both.pem", all.flatMap(\.certificate.pem)) }
        for (name, isDistrusted) in [("late", true), ("renewed", false)] {
            try trust([old, new])
            let context = try TLSContext(directory.server(ca: "both"))
            var pair = TLSPair(
                try TLSContext(directory.client(ca: "old", name)).makeClientSession(host: "127.0.0.1"), context.makeServerSession())
            pair.run()
            #expect(pair.outcome == good)
            #expect(pair.client.acceptedCAs == ["CN=old", "CN=new"], "a client can see which CAs a port accepts")
            try trust([new])
            #expect(pair.server.isDistrusted == isDistrusted, "\(name)")
            let next = try handshake(directory.client(ca: "old", name), directory.server(ca: "both"))
            #expect((next.outcome == good) != isDistrusted && next.client.acceptedCAs == ["CN=new"])
        }
    }

    @Test func `application protocols are chosen by the server's order`() throws {
        let directory = CertificateDirectory()
        try directory.issue(try directory.ca(), "server")
        func run(_ client: [String], _ server: [String]) throws -> TLSPair {
            var c = directory.client(), s = directory.server()
            c.applicationProtocols = client
            s.applicationProtocols = server
            return try handshake(c, s)
        }
        #expect(try run(["http/1.1", "h2"], ["h2", "http/1.1"]).client.negotiatedProtocol == "h2")
        #expect(try run(["http/1.1"], ["h2", "http/1.1"]).server.negotiatedProtocol == "http/1.1")
        let silent = try run([], ["h2"])
        #expect(silent.outcome == good && silent.server.negotiatedProtocol == nil, "no extension is no refusal")
        let pair = try run(["spdy"], ["h2"])
        guard case .negotiationFailed? = pair.server.reason else { Issue.record("\(pair.outcome)"); return }
    }

    @Test func `non-TLS input is reported as such`() throws {
        let directory = CertificateDirectory()
        try directory.issue(try directory.ca(), "server")
        let context = try TLSContext(directory.server())
        for text in [
            "GET / HTTP/1.1\r\nHost: a\r\n\r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "\u{0}\u{1}\u{2}\u{3}\u{4}\u{5}\u{6}\u{7}\u{8}",
        ] {
            let session = context.makeServerSession()
            var plain: [UInt8] = [], cipher: [UInt8] = []
            #expect(!session.receive(Array(text.utf8).rawSpan, plain: &plain, cipher: &cipher))
            #expect(session.reason == .notTLS, "\(text)")
            #expect(plain.isEmpty)
        }
        let session = context.makeServerSession()
        session.ended()
        #expect(session.reason == .ended)
    }

    @Test(arguments: [TLSVersion.tls12, .tls13])
    func `sessions are not resumed when client certificates are required`(_ version: TLSVersion) throws {
        let directory = CertificateDirectory()
        let ca = try directory.ca()
        try directory.issue(ca, "server")
        try directory.issue(ca, "client")
        var open = directory.server(), closed = directory.server(ca: "ca")
        (open.maximumVersion, closed.maximumVersion) = (version, version)
        let client = try TLSContext(directory.client("client"))
        for (configuration, resumes) in [(open, true), (closed, false)] {
            let server = try TLSContext(configuration)
            var first = TLSPair(client.makeClientSession(host: "127.0.0.1"), server.makeServerSession())
            first.run()
            #expect(first.outcome == good)
            #expect((first.client.ticket != nil) == resumes, "tickets are issued only without client authentication")
            var second = TLSPair(client.makeClientSession(host: "127.0.0.1", ticket: first.client.ticket), server.makeServerSession())
            second.run()
            #expect(second.outcome == good)
            #expect(second.server.isResumed == resumes)
        }
    }

    @Test func `a ticket is not used once the server's certificate is bad`() throws {
        let directory = CertificateDirectory()
        let ca = try directory.ca()
        let certificate = try directory.issue(ca, "server")
        try directory.write("crl.pem", try ca.revoke([], number: 1, now: directory.now, validitySeconds: 60).pem)
        var configuration = directory.client()
        configuration.revocationFile = directory.file("crl.pem")
        let server = try TLSContext(directory.server()), client = try TLSContext(configuration)
        var first = TLSPair(client.makeClientSession(host: "127.0.0.1"), server.makeServerSession())
        first.run()
        let ticket = try #require(first.client.ticket)
        #expect(!ticket.isExpired(now: directory.now) && ticket.isExpired(now: certificate.notAfter + 1))
        try directory.write("crl.pem", try ca.revoke([certificate.serial], number: 2, now: directory.now, validitySeconds: 60).pem)
        var second = TLSPair(client.makeClientSession(host: "127.0.0.1", ticket: ticket), server.makeServerSession())
        second.run()
        #expect(!second.client.isResumed)
        guard case .certificate(.revoked)? = second.client.reason else { Issue.record("\(second.outcome)"); return }
    }

    @Test func `changed files are reloaded together, and invalid ones are ignored`() throws {
        let directory = CertificateDirectory()
        let ca = try directory.ca()
        let old = try directory.issue(ca, "server")
        let events = EventLog()
        let context = try TLSContext(directory.server()) { events.add("\($0)") }
        let client = try TLSContext(directory.client())
        func shown() -> [UInt8] {
            var pair = TLSPair(client.makeClientSession(host: "127.0.0.1"), context.makeServerSession())
            pair.run()
            return pair.client.peer()?.serial ?? []
        }
        #expect(shown() == old.serial)
        var connected = TLSPair(client.makeClientSession(host: "127.0.0.1"), context.makeServerSession())
        connected.run()

        // Half of a renewal: the new certificate without its key.
        let renewed = try directory.issue(ca, "renewed")
        try directory.write("server.pem", renewed.pem)
        #expect(shown() == old.serial)
        #expect(shown() == old.serial)
        #expect(events.all.count == 1, "reported once: \(events.all)")
        guard case .files(.mismatch)? = context.reloadFailure else { Issue.record("\(events.all)"); return }
        try directory.write("server.key", try FileSystem.read(directory.file("renewed.key")))
        #expect(shown() == renewed.serial)
        #expect(context.reloads == 1 && context.reloadFailure == nil)
        #expect(context.certificate?.serial == renewed.serial)

        try directory.write("server.pem", Array("rubbish".utf8))
        #expect(shown() == renewed.serial)
        unlink(directory.file("server.pem"))
        #expect(shown() == renewed.serial)
        try directory.write("server.pem", renewed.pem)
        #expect(shown() == renewed.serial)
        #expect(connected.server.encrypt(Array("still here".utf8).rawSpan, cipher: &connected.toClient))
        connected.run()
        #expect(connected.atClient == Array("still here".utf8), "old sessions go on")
    }

    @Test func `the trust bundle is read again too`() throws {
        let directory = CertificateDirectory()
        let ca = try directory.ca(), next = try directory.ca("next")
        try directory.issue(ca, "server")
        try directory.issue(next, "newcomer")
        let server = try TLSContext(directory.server(ca: "ca"))
        let client = try TLSContext(directory.client("newcomer"))
        func run() -> TLSPair {
            var pair = TLSPair(client.makeClientSession(host: "127.0.0.1"), server.makeServerSession())
            pair.run()
            return pair
        }
        // The client trusts ca.pem as well, and reads it again likewise.
        #expect(run().server.reason == .certificate(.unknownCA))
        try directory.write("ca.pem", ca.certificate.pem + next.certificate.pem)
        #expect(run().outcome == good)
        try directory.write("ca.pem", ca.certificate.pem)
        #expect(run().server.reason == .certificate(.unknownCA))
    }

    @Test func `bad files are refused by name`() throws {
        let directory = CertificateDirectory()
        let ca = try directory.ca()
        try directory.issue(ca, "server")
        try directory.issue(ca, "other")
        try directory.write("empty.pem", [])
        try directory.write("text.pem", Array("hello\n".utf8))
        try directory.write("broken.pem", Array("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n".utf8))
        try directory.write("open.key", try FileSystem.read(directory.file("server.key")), mode: 0o644)
        func failure(_ change: (inout TLSConfiguration) -> Void) -> TLSError? {
            var configuration = directory.server()
            change(&configuration)
            do { _ = try TLSContext(configuration); return nil } catch { return error }
        }
        guard case .files(.file(let missing))? = failure({ $0.certificateFile = directory.file("none.pem") }) else {
            Issue.record(); return
        }
        #expect("\(missing)" == "open \(directory.path)/none.pem: No such file or directory")
        #expect(failure { $0.certificateFile = directory.file("empty.pem") } == .files(.noCertificate(source: directory.file("empty.pem"))))
        #expect(failure { $0.certificateFile = directory.file("text.pem") } == .files(.noCertificate(source: directory.file("text.pem"))))
        guard case .files(.malformedCertificate)? = failure({ $0.certificateFile = directory.file("broken.pem") }) else {
            Issue.record(); return
        }
        #expect(failure { $0.keyFile = directory.file("text.pem") } == .files(.noKey(source: directory.file("text.pem"))))
        #expect(
            failure { $0.keyFile = directory.file("other.key") }
                == .files(.mismatch(certificate: directory.file("server.pem"), key: directory.file("other.key"))))
        #expect(
            failure {
                $0.keyFile = directory.file("open.key"); $0.rejectsWorldReadableKeys = true
            } == .files(.readableByOthers(path: directory.file("open.key"), mode: 0o644)))
        #expect(failure { $0.keyFile = directory.file("open.key") } == nil)
        guard case .files(.malformedRevocationList)? = failure({ $0.revocationFile = directory.file("text.pem") }) else {
            Issue.record(); return
        }
        guard case .configuration? = failure({ $0.keyFile = "" }) else { Issue.record(); return }
        guard
            case .files(.noCertificate)? = failure({
                $0.trustedCAFiles = [directory.file("text.pem")]; $0.verification = .required
            })
        else { Issue.record(); return }
    }

    @Test(
        arguments: [
            ([], [], "10.0.0.1", true), ([], ["10.0.0.1"], "10.0.0.1", true), ([], ["10.0.0.2"], "10.0.0.1", false),
            (["a.x"], ["10.0.0.2"], "10.0.0.1", true), (["b.x"], [], "10.0.0.1", true), (["c.x"], [], "10.0.0.1", false),
            (["*.x"], [], "10.0.0.1", true), (["*.y"], [], "10.0.0.1", false), (["A.X"], [], "10.0.0.1", true),
            (["*.x"], [], "10.0.0.3", false),
        ] as [([String], [String], String, Bool)])
    func `a dialling member's certificate must fit its address`(
        _ dns: [String], _ addresses: [String], _ remote: String, _ accepted: Bool
    ) throws {
        // 10.0.0.1 is called a.x; b.x resolves to it.
        let result = PeerAddressCheck.accepts(
            dnsNames: dns, ipAddresses: addresses.map { IPAddressText.parse($0)! }, remote: IPAddressText.parse(remote)!,
            reverse: { IPAddressText.format($0) == "10.0.0.1" ? ["a.x."] : [] },
            forward: { $0 == "b.x" ? [[10, 0, 0, 1]] : [[10, 0, 0, 77]] })
        #expect(result == accepted)
    }

    @Test func `random damage never crashes a session and never invents data`() throws {
        let directory = CertificateDirectory()
        let ca = try directory.ca()
        try directory.issue(ca, "server")
        try directory.issue(ca, "client")
        let server = try TLSContext(directory.server(ca: "ca")), client = try TLSContext(directory.client("client"))
        let seed: UInt64 = 77
        print("seed \(seed)")
        var random = SeededRandom(seed: seed)
        for _ in 0..<200 {
            var pair = TLSPair(client.makeClientSession(host: "127.0.0.1"), server.makeServerSession())
            var damaged = false
            for _ in 0..<12 {
                if random.chance(1, in: 3), !pair.toServer.isEmpty {
                    let at = Int.random(in: 0..<pair.toServer.count, using: &random)
                    pair.toServer[at] ^= UInt8.random(in: 1...255, using: &random)
                    damaged = true
                }
                let up = pair.toServer, down = pair.toClient
                pair.toServer = []
                pair.toClient = []
                _ = pair.server.receive(up.rawSpan, plain: &pair.atServer, cipher: &pair.toClient)
                _ = pair.client.receive(down.rawSpan, plain: &pair.atClient, cipher: &pair.toServer)
            }
            #expect(pair.atServer.isEmpty && pair.atClient.isEmpty)
            if !damaged { #expect(pair.outcome == good) }
        }
    }
}

private final class EventLog: Sendable {
    private let lines = LockedTestValue<[String]>([])
    func add(_ line: String) { lines.with { $0.append(line) } }
    var all: [String] { lines.with { $0 } }
}
