// Simulates a reconnect storm, as after a server restart: clients connect at a fixed rate, complete a full TLS handshake, make one small
// HTTP/2 request, and stay connected. They use Covey's own client connections, on a separate thread.
//
// Real clients have their own CPUs, so this thread runs at idle priority to take as little as possible from the server and the timed puts.
// If the server cannot keep up, the rate drops: one thread with thousands of handshakes in progress would complete none in time.

import GRPC
import Linux
import Primitives
import Protobuf
import TLS
import Transport

// Only the thread that `init` starts uses the fields, except for `outcome`.
final class ConnectingClients: @unchecked Sendable {
    struct Outcome: Sendable {
        var served = 0
        /// The time from the first connection attempt to the last response.
        var seconds = 0.0
        /// The time from a connection's first packet to its response.
        var latencies = Latencies()
        /// The first connection failure.
        var failure: String?
    }

    private static let underWayMax = 256

    private let loop: EventLoop
    private let dialler: GRPCDialler
    private let address: SocketAddress
    private let tls: TLSContext
    private let count: Int
    /// The nanoseconds between two connection attempts.
    private let interval: Double
    private let request = framed(RangeRequest(key: Array("bench/hot".utf8)).encoded())
    private var start: UInt64 = 0
    private var clients: [ConnectingClient] = []
    private var known = Outcome()
    private var waiting: Int
    private let finished = Mutex<Outcome?>(nil)
    private var thread: BackgroundThread?

    /// Starts connecting immediately. The last connection starts after `seconds`.
    init(_ count: Int, within seconds: Double, port: Int, _ tls: TLSContext) {
        do {
            loop = try EventLoop()
            address = try SocketAddress.resolve(host: "127.0.0.1", port: "\(port)")[0]
        } catch { fail("\(error)") }
        dialler = GRPCDialler(loop: loop)
        self.tls = tls
        self.count = count
        waiting = count
        interval = seconds * 1e9 / Double(count)
        thread = BackgroundThread(name: "newcomers") { [self] in
            BackgroundThread.lowerPriority()
            start = monotonic()
            connectDueClients()
            loop.run()
        }
    }

    /// Nil until every client has been served or has failed.
    var outcome: Outcome? { finished.withLock { $0 } }

    /// Closes all connections.
    func disconnect() {
        loop.post { [self] in
            dialler.closeAll(GRPCStatus(.cancelled, "the measurement is over"))
            loop.stop()
        }
        thread?.join()
    }

    private func connectDueClients() {
        let now = monotonic()
        let all = min(count, count - waiting + ConnectingClients.underWayMax)
        while clients.count < all && now >= start + UInt64(Double(clients.count) * interval) {
            let client = ConnectingClient(self, now)
            clients.append(client)
            var settings = GRPCDialler.Settings()
            settings.authority = "127.0.0.1"
            settings.connectTimeout = 60_000_000_000
            settings.keepaliveTime = 0
            do {
                _ = try dialler.dial(address, settings, tls: tls.makeClientSession(host: "127.0.0.1"), client)
            } catch { fail("\(error)") }
        }
        if clients.count < count { loop.schedule(after: 1_000_000) { [self] in connectDueClients() } }
    }

    private func wasServed(since began: UInt64) {
        known.served += 1
        known.latencies.add(monotonic() - began)
        countDown()
    }

    private func wasLost(_ reason: GRPCStatus) {
        if known.failure == nil { known.failure = "\(reason)" }
        countDown()
    }

    private func countDown() {
        waiting -= 1
        guard waiting == 0 else { return }
        known.seconds = Double(monotonic() - start) / 1e9
        let outcome = known
        finished.withLock { $0 = outcome }
    }

    private final class ConnectingClient: GRPCClientConnectionOwner, GRPCCallReceiver {
        private unowned let all: ConnectingClients
        private let began: UInt64
        private var isOver = false

        init(_ all: ConnectingClients, _ began: UInt64) {
            self.all = all
            self.began = began
        }

        func connectionReady(_ connection: GRPCClientConnection) {
            let call = connection.start(GRPCCallHead(path: "/etcdserverpb.KV/Range"), self)
            call?.send(framed: all.request)
            call?.finishSending()
        }

        func ended(_ outcome: GRPCCallOutcome) {
            guard !isOver else { return }
            isOver = true
            if outcome.status.isOK { all.wasServed(since: began) } else { all.wasLost(outcome.status) }
        }

        func connectionClosed(_ connection: GRPCClientConnection, reason: GRPCStatus) { ended(GRPCCallOutcome(reason)) }
        func connectionDraining(_ connection: GRPCClientConnection, tooManyPings: Bool) {}
        func message(_ bytes: RawSpan) {}
        func writable() {}
    }
}
