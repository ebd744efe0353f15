// Resolves host names for an event loop. `getaddrinfo` blocks, so it runs on a separate thread, which is started on first use; literal
// addresses do not need it. While a lookup is pending, further requests for that name get the last known addresses, so a hanging DNS server
// does not cut off members whose addresses have not changed.

import CLinux
import Glibc

package final class DNSResolver {
    package typealias LookupResult = Result<[SocketAddress], SystemError>

    private struct Name: Hashable {
        var host: String
        var port: String
    }

    private let loop: EventLoop
    private var queue: BlockingQueue<@Sendable () -> Void>?
    private var pending: [Name: [(LookupResult) -> Void]] = [:]
    private var known: [Name: [SocketAddress]] = [:]

    package init(_ loop: EventLoop) { self.loop = loop }

    deinit { queue?.close() }

    /// `done` is called immediately for a literal address, and in a later loop iteration for a name that needs a lookup.
    package func resolve(host: String, port: String, _ done: @escaping (LookupResult) -> Void) {
        if let router = ConnectionRouting.router(for: host), let port = Int(port) { return connect(host, port, through: router, done) }
        if let address = SocketAddress.literal(host: host, port: port) { return done(.success([address])) }
        let name = Name(host: host, port: port)
        if let waiting = pending[name] {
            if let known = known[name] { return done(.success(known)) }
            pending[name] = waiting + [done]
            return
        }
        pending[name] = [done]
        run({ () -> LookupResult in
            do throws(SystemError) {
                return .success(try SocketAddress.resolve(host: host, port: port))
            } catch { return .failure(error) }
        }) { [weak self] response in self?.resolved(name, response) }
    }

    /// Each attempt has its own thread, so that a host which is down delays no other.
    private func connect(_ host: String, _ port: Int, through router: any ConnectionRouter, _ done: @escaping (LookupResult) -> Void) {
        let mailbox = loop.mailbox
        let box = EventLoopBound(done)
        BackgroundThread.detach(name: "connect") {
            let prepared = PreparedConnection { () throws(SystemError) in try router.connect(host, port, timeout: 3_000_000_000) }
            mailbox.post { box.value(.success([SocketAddress(prepared, host: host, port: port)])) }
        }
    }

    private func resolved(_ name: Name, _ response: LookupResult) {
        if case .success(let addresses) = response { known[name] = addresses }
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
