// Resolves host names for an event loop. `getaddrinfo` blocks, so it runs on a separate thread, which is started on first use; literal
// addresses do not need it. While a lookup is pending, and if it fails, requests get the addresses that this process last
// knew. So a failure of DNS does not cut off members whose addresses have not changed.

import CLinux
import Glibc

package final class DNSResolver {
    package typealias LookupResult = Result<[SocketAddress], SystemError>

    private static let connectTimeout: UInt64 = 3_000_000_000

    private struct Name: Hashable, Sendable {
        var host: String
        var port: String
    }

    /// Shared, so that a proxy can use a member that only its probes have reached so far.
    private static let known = Mutex<[Name: [SocketAddress]]>([:])

    private let loop: EventLoop
    private var queue: BlockingQueue<@Sendable () -> Void>?
    private var pending: [Name: [(LookupResult) -> Void]] = [:]

    package init(_ loop: EventLoop) { self.loop = loop }

    deinit { queue?.close() }

    /// `done` is called immediately for a literal address, and in a later loop iteration for a name that needs a lookup.
    ///
    /// If the name has several remote addresses, they race as in `Socket.open`, and the first result stands for the winner's connection.
    package func resolve(host: String, port: String, from source: SourceAddress? = nil, _ done: @escaping (LookupResult) -> Void) {
        if let router = ConnectionRouting.router(for: host), let port = Int(port) {
            return connect(host, port, done) { () throws(SystemError) in try router.connect(host, port, timeout: Self.connectTimeout) }
        }
        if let address = SocketAddress.literal(host: host, port: port) { return done(.success([address])) }
        lookUp(Name(host: host, port: port)) { [weak self] response in
            guard let self, let port = Int(port), case .success(let addresses) = response, addresses.count(where: { !$0.isHostLocal }) > 1
            else { return done(response) }
            connect(host, port, alternatives: addresses, done) { () throws(SystemError) in
                try Socket.race(addresses, timeout: Self.connectTimeout, from: source)
            }
        }
    }

    private func lookUp(_ name: Name, _ done: @escaping (LookupResult) -> Void) {
        if let waiting = pending[name] {
            if let known = Self.known.withLock({ $0[name] }) { return done(.success(known)) }
            pending[name] = waiting + [done]
            return
        }
        pending[name] = [done]
        run({ () -> LookupResult in
            do throws(SystemError) {
                return .success(try SocketAddress.resolve(host: name.host, port: name.port))
            } catch { return .failure(error) }
        }) { [weak self] response in self?.resolved(name, response) }
    }

    /// Each attempt has its own thread, so that a host which is down delays no other. The `alternatives` follow a connection, for
    /// clients that find the server behind it unusable.
    private func connect(
        _ host: String, _ port: Int, alternatives: [SocketAddress] = [], _ done: @escaping (LookupResult) -> Void,
        _ open: @escaping @Sendable () throws(SystemError) -> Int32
    ) {
        let mailbox = loop.mailbox
        let box = EventLoopBound(done)
        BackgroundThread.detach(name: "connect") {
            let prepared = PreparedConnection(open)
            let addresses = [SocketAddress(prepared, host: host, port: port)] + (prepared.isConnected ? alternatives : [])
            mailbox.post { box.value(.success(addresses)) }
        }
    }

    private func resolved(_ name: Name, _ result: LookupResult) {
        let response = Self.known.withLock { known in
            // Not even "no such host" is reliable: with `myhostname` last in nsswitch.conf, a timeout looks the same.
            if case .success(let addresses) = result { known[name] = addresses }
            return known[name].map(LookupResult.success) ?? result
        }
        let waiting = pending.removeValue(forKey: name) ?? []
        for done in waiting { done(response) }
    }

    /// Runs other blocking work on the resolver's thread. `done` is called on the loop.
    package func run<Result: Sendable>(_ work: @escaping @Sendable () -> Result, _ done: @escaping (Result) -> Void) {
        let queue = queue ?? start()
        self.queue = queue
        let mailbox = loop.mailbox
        let box = EventLoopBound(done)
        queue.push {
            let result = work()
            mailbox.post { box.value(result) }
        }
    }

    private func start() -> BlockingQueue<@Sendable () -> Void> {
        let queue = BlockingQueue<@Sendable () -> Void>()
        // The thread is never joined. A query may hang for half a minute, but it holds no state that must be saved.
        BackgroundThread(name: "resolver") {
            while let tasks = queue.takeAll() { for task in tasks { task() } }
        }.detach()
        return queue
    }
}
