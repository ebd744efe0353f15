// The order of TLS handshakes under overload, and the handling of clients that give up.

import Glibc
import Linux
import Primitives
import TestSupport
import Testing
import Transport

@Suite struct HandshakeTests {
    @Test func `a handshake that has begun is completed before the next one begins`() {
        var line = HandshakeQueue<String>()
        line.add([(true, "a1"), (true, "b1"), (true, "c1")])
        #expect(line.next() == "a1")
        line.add([(true, "d1"), (false, "a2")])
        #expect(line.next() == "a2")
        #expect(line.next() == "b1")
        line.add([(false, "b2"), (false, "a3")])
        #expect((0..<5).map { _ in line.next() } == ["b2", "a3", "c1", "d1", nil])
    }

    @Test func `a burst of connections is accepted over several loop iterations`() throws {
        let loop = try EventLoop()
        var (accepted, most, before) = (0, 0, 0)
        let listener = try Listener(try SocketAddress.resolve(host: "127.0.0.1", port: "0")[0], loop: loop) { descriptor in
            close(descriptor)
            accepted += 1
        }
        defer { listener.stop() }
        let clients = try (0..<100).map { _ in try RawHTTP2Connection(port: listener.address.port) }
        loop.atEndOfIteration {
            most = max(most, accepted - before)
            before = accepted
            if accepted == clients.count { loop.stop() }
        }
        loop.run()
        #expect(most == Listener.acceptedMax)
    }

    @Test(arguments: [0, 1]) func `a client that breaks off during its handshake is forgotten at once`(loops: Int) throws {
        let gate = HandshakeLatch()
        let server = TestServer(loops: loops, tls: { SlowSecurity(gate) })
        defer { server.stop() }
        defer { gate.open() }
        let connection = try RawHTTP2Connection(port: server.port)
        connection.send([0x16])
        #expect(gate.waitForArrivals(1))
        connection.reset()
        #expect(eventually { server.connections == 0 })
    }

    @Test func `a queued handshake is skipped if its client has disconnected`() throws {
        let gate = HandshakeLatch()
        let server = TestServer(tls: { SlowSecurity(gate) })
        defer { server.stop() }
        defer { gate.open() }
        // These occupy all handshake threads.
        var stalled: [RawHTTP2Connection] = []
        for _ in 0..<8 {
            stalled.append(try RawHTTP2Connection(port: server.port))
            stalled.last?.send([0x16])
        }
        #expect(gate.waitForArrivals(min(8, sysconf(Int32(_SC_NPROCESSORS_ONLN)) - 1)))
        try RawHTTP2Connection(port: server.port).send([0x16])
        gate.open()
        #expect(gate.waitForArrivals(8))
        stalled = []
        #expect(eventually { server.connections == 0 })
        #expect(gate.arrivals == 8)
    }
}

/// Blocks every caller until it is opened.
private final class HandshakeLatch: Sendable {
    private let count = Mutex(0)
    private let isOpen = BlockingQueue<Void>()

    var arrivals: Int { count.withLock { $0 } }

    func waitForArrivals(_ wanted: Int) -> Bool { eventually { arrivals == wanted } }

    func pass() {
        count.withLock { $0 += 1 }
        _ = isOpen.takeAll()
    }

    func open() { isOpen.close() }
}

/// A handshake that takes as long as a test wants, and fails.
private final class SlowSecurity: TLSEngine {
    private let gate: HandshakeLatch

    init(_ gate: HandshakeLatch) { self.gate = gate }

    func receive(_ bytes: RawSpan, plain: inout [UInt8], cipher: inout [UInt8]) -> Bool {
        gate.pass()
        return false
    }

    func encrypt(_ plain: RawSpan, cipher: inout [UInt8]) -> Bool { false }
    func shutdown(cipher: inout [UInt8]) {}

    let isEstablished = false
    let isRevoked = false
    let isDistrusted = false
    let peerHostName: String? = nil
    let failure: String? = nil
    let negotiatedProtocol: String? = nil
    let peerCommonName: String? = nil
    let peerIssuer: String? = nil
    let peerSerial: [UInt8]? = nil
    let verifiedCertificate: VerifiedClientCertificate? = nil
    let requestedServerName: String? = nil
}
