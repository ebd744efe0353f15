import HTTP1
import JSON
import Rules
import Testing
import Transport

@testable import HTTPAPI
@testable import Replica

/// Which clients still use certificates of a CA, and who may ask for that list.
@Suite struct OperatorEndpointsTests {
    private func certificate(_ subject: String, _ ca: String, notAfter: Int64 = 900) -> VerifiedClientCertificate {
        VerifiedClientCertificate(subject: subject, issuer: ca, ca: ca, notAfter: notAfter)
    }

    @Test func `a client stays one entry across certificate renewals and disconnects`() {
        var clients = ClientCertificateTracker(since: 100)
        let first = clients.began(certificate("CN=app", "CN=old"), from: "10.0.0.9", at: 110)
        let second = clients.began(certificate("CN=app", "CN=old", notAfter: 950), from: "10.0.0.9", at: 120)
        let other = clients.began(certificate("CN=app", "CN=new"), from: "10.0.0.9", at: 130)
        #expect(first == second && other != first)
        #expect(clients.all.map(\.open) == [1, 2] && clients.all.map(\.certificate.notAfter) == [900, 950])
        clients.ended(first, at: 140)
        clients.ended(first, at: 150)
        #expect(clients.all.map(\.open) == [1, 0] && clients.all.map(\.last) == [130, 150])
        #expect(clients.counts(at: 200)["CN=old"]! == (1, 0) && clients.counts(at: 200)["CN=new"]! == (1, 1))
        #expect(clients.counts(at: 86_550)["CN=old"] == nil && clients.counts(at: 86_550)["CN=new"]! == (1, 1))
        #expect(clients.completeSince == 100)
    }

    @Test func `a full table still lists the certificate of every open connection`() {
        var clients = ClientCertificateTracker(since: 0)
        let most = ClientCertificateTracker.entriesMax
        let numbers = (0..<most + 100).map { clients.began(certificate("CN=app", "CN=ca"), from: "h\($0)", at: 9_000) }
        #expect(clients.completeSince == 9_001 && clients.all.count == most + 1)
        for number in numbers.dropLast() { clients.ended(number, at: 9_100) }
        #expect(clients.all.filter { $0.open > 0 }.map(\.host) == [ClientCertificateTracker.otherAddresses])
    }

    @Test func `a full table reports since when it is complete`() {
        var clients = ClientCertificateTracker(since: 0)
        let most = ClientCertificateTracker.entriesMax
        let numbers = (0..<most).map { clients.began(certificate("CN=\($0)", "CN=ca"), from: "h", at: Int64($0)) }
        clients.ended(numbers[7], at: 9_100)
        clients.ended(numbers[3], at: 9_200)
        #expect(clients.began(certificate("CN=one more", "CN=ca"), from: "h", at: 9_300) == numbers[7], "the one that went first")
        #expect(clients.completeSince == 9_101 && clients.all.count == most)
        #expect(!clients.all.contains { $0.certificate.subject == "CN=7" })
    }

    private func ask(
        _ pages: OperatorEndpoints, _ name: String?, isHost: Bool = false, method: String = "GET", _ path: String, _ body: String = ""
    )
        -> PlainHTTPResponse
    {
        var peer = PeerIdentity(address: "10.0.0.1:4711", commonName: name, isTLS: true)
        peer.hostName = isHost ? "kv1" : nil
        return pages.serve(HTTPRequest(method: method, target: path, body: Array(body.utf8)), peer)
    }

    @Test func `with authentication, only root may list client certificates`() throws {
        let pages = OperatorEndpoints(now: { 500 })
        _ = pages.began(certificate("CN=app", "CN=old"), from: "[fd00::9]:41234")
        for (name, isHost) in [(nil, false), ("app", false), ("kv1", true)] as [(String?, Bool)] {
            #expect(ask(pages, name, isHost: isHost, "/covey/clients").status == 403)
        }
        #expect(ask(pages, "root", isHost: true, "/covey/clients").status == 200)
        let document = try JSONValue(parsing: ask(pages, "root", "/covey/clients").body)
        #expect(document["completeSince"]?.int64 == 500 && document["clients"]?.array?.count == 1)
        pages.isAuthEnabled = { false }
        #expect(ask(pages, "app", "/covey/clients").status == 200 && ask(pages, "app", method: "POST", "/covey/reconnect").status == 403)
        #expect(document["requester"]?.string == "10.0.0.1")
        let client = document["clients"]?.array?.first
        #expect(client?["address"]?.string == "fd00::9" && client?["ca"]?.string == "CN=old" && client?["open"]?.int64 == 1)
        #expect(ask(pages, "root", "/covey/else").status == 404 && ask(pages, "root", method: "POST", "/covey/clients").status == 405)
    }

    @Test func `client load from several members is merged, busiest first`() throws {
        let pages = OperatorEndpoints(now: { 500 })
        var busy = TopClients()
        func sample(_ nanoseconds: UInt64, _ loads: [(String, calls: UInt64)]) throws {
            let clients = loads.map { name, calls in
                var client = ClientTrafficStats(name: name, host: "10.0.0.9")
                client.connections = 1
                client.calls = calls
                return client
            }
            pages.load = { (nanoseconds, clients) }
            busy.add(try JSONValue(parsing: ask(pages, "root", TopClients.path).body))
        }
        try sample(2_000_000_000, [("api", 100), ("", 60)])
        try sample(1_000_000_000, [("", 40)])
        try sample(0, [("first sample", 9_000)])
        #expect(busy.busiest(9).map { "\($0.name) \($0.calls) \($0.connections)" } == [" 70.0 2", "api 50.0 1"])
        #expect(ask(pages, "app", TopClients.path).status == 403)
    }

    @Test func `the storage format is reported and raised on request`() {
        let pages = OperatorEndpoints(now: { 500 })
        #expect(ask(pages, "root", "/covey/storage-format").status == 409, "there is no member yet")
        var current = 1
        pages.format = { wanted in
            if let wanted, wanted > 2 { return .failure(.init(description: "no")) }
            current = wanted ?? current
            return .success(DataFormatVersions(current: current, newest: 2))
        }
        #expect(ask(pages, "root", "/covey/storage-format").body == "{\"format\":1,\"newest\":2}\n")
        #expect(ask(pages, "app", method: "POST", "/covey/storage-format", "{\"format\":2}").status == 403 && current == 1)
        #expect(ask(pages, "root", method: "POST", "/covey/storage-format", "{}").status == 400)
        #expect(ask(pages, "root", method: "POST", "/covey/storage-format", "{\"format\":3}").status == 409)
        #expect(ask(pages, "root", method: "POST", "/covey/storage-format", "{\"format\":2}").body == "{\"format\":2,\"newest\":2}\n")
    }
}
