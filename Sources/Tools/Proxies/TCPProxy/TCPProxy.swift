// Forwards each connection to a member that its routing chooses, and to the next one if that fails.

import CLI
import Glibc
import Linux
import Primitives

/// Members are named HOST:PORT.
package protocol ProxyRouting: AnyObject {
    /// Nil if none is left.
    func next(without tried: Set<String>) -> String?
    func connected(to member: String)
    func failed(_ member: String, _ error: String)
    /// A connection is dropped for a reason that is no member's fault.
    func dropped(_ error: String)
}

package final class TCPProxy {
    struct Target: Sendable, Equatable {
        var name: String
        var priority: Int
        var weight: Int
    }

    private let loop: EventLoop
    private let resolver: DNSResolver
    private let routing: any ProxyRouting
    private let connectTimeout: UInt64
    /// By member.
    private var connections: [String: [ObjectIdentifier: ProxiedConnection]] = [:]

    package init(_ loop: EventLoop, _ routing: any ProxyRouting, connectTimeout: UInt64) {
        self.loop = loop
        self.routing = routing
        self.connectTimeout = connectTimeout
        resolver = DNSResolver(loop)
    }

    package func accepted(_ client: Int32) {
        Socket.prepare(client)
        connect(client, tried: [])
    }

    /// The members to which connections are open.
    package var connectedMembers: [String] { Array(connections.keys) }

    package func disconnect(from member: String) { for connection in (connections[member] ?? [:]).values { connection.close() } }

    private func connect(_ client: Int32, tried: Set<String>) {
        guard let name = routing.next(without: tried) else {
            Glibc.close(client)
            return
        }
        let failed = { [weak self] (error: String) in
            self?.routing.failed(name, error)
            self?.connect(client, tried: tried.union([name]))
        }
        guard let (host, port) = HostPort.split(name) else { return failed("the endpoint is not of the form host:port") }
        resolver.resolve(host: host, port: port) { [weak self] response in
            switch response {
            case .success(let addresses): self?.connect(client, to: name, at: addresses[...], lastError: "no such host", failed)
            case .failure(let error): self?.handle(client, error, failed)
            }
        }
    }

    /// A member has failed only if it cannot be reached at any of its addresses.
    private func connect(
        _ client: Int32, to name: String, at addresses: ArraySlice<SocketAddress>, lastError: String, _ failed: @escaping (String) -> Void
    ) {
        guard let address = addresses.first else { return failed(lastError) }
        let tryNext = { [weak self] (error: String) -> Void in
            self?.connect(client, to: name, at: addresses.dropFirst(), lastError: error, failed)
        }
        do throws(SystemError) {
            let member = try Socket.connect(address)
            try PendingConnect.wait(loop, member, timeout: connectTimeout) { [weak self] failure in
                guard let failure else { return self?.join(client, member, name) ?? () }
                Glibc.close(member)
                tryNext("\(failure)")
            }
        } catch { handle(client, error, tryNext) }
    }

    /// Running out of file descriptors locally does not mean that the member is down.
    private func handle(_ client: Int32, _ error: SystemError, _ failed: (String) -> Void) {
        guard [EMFILE, ENFILE].contains(error.code) else { return failed("\(error)") }
        routing.dropped("\(error)")
        Glibc.close(client)
    }

    private func join(_ client: Int32, _ member: Int32, _ name: String) {
        routing.connected(to: name)
        do throws(SystemError) {
            let connection = try ProxiedConnection.start(loop, client, member)
            let id = ObjectIdentifier(connection)
            connections[name, default: [:]][id] = connection
            connection.closed = { [weak self] in
                self?.connections[name]?[id] = nil
                if self?.connections[name]?.isEmpty == true { self?.connections[name] = nil }
            }
        } catch {
            routing.dropped("\(error)")
            Glibc.close(client)
            Glibc.close(member)
        }
    }
}

/// The routing of etcd's gateway. A member that refuses a connection is skipped for the retry delay, unless all others refuse, too.
final class StaticRouting: ProxyRouting {
    private let loop: EventLoop
    private let retryDelay: UInt64
    private let report: (_ what: String, _ address: String, _ error: String) -> Void
    private var order: WeightedRoundRobin

    init(
        _ loop: EventLoop, _ targets: [TCPProxy.Target], retryDelay: UInt64,
        report: @escaping (_ what: String, _ address: String, _ error: String) -> Void
    ) {
        self.loop = loop
        self.retryDelay = retryDelay
        self.report = report
        order = WeightedRoundRobin(targets)
    }

    private func indices(of names: Set<String>) -> [Int] { order.targets.indices.filter { names.contains(order.targets[$0].name) } }

    func next(without tried: Set<String>) -> String? {
        let excluded = Set(indices(of: tried))
        return order.next(without: excluded).map { order.targets[$0].name }
    }

    func connected(to member: String) { for index in indices(of: [member]) { order.markUp(index) } }

    func failed(_ member: String, _ error: String) {
        for index in indices(of: [member]) where order.markDown(index) {
            report("deactivated endpoint", member, error)
            loop.schedule(after: retryDelay) { [weak self] in self?.order.markUp(index) }
        }
    }

    func dropped(_ error: String) { report("cannot serve a connection", "", error) }
}

/// Smooth weighted round-robin within the best priority. Members that are down come last.
struct WeightedRoundRobin {
    let targets: [TCPProxy.Target]
    private var down: Set<Int> = []
    private var credit: [Int]

    init(_ targets: [TCPProxy.Target]) {
        self.targets = targets
        credit = [Int](repeating: 0, count: targets.count)
    }

    mutating func next(without tried: Set<Int>) -> Int? {
        let left = targets.indices.filter { !tried.contains($0) }
        let up = left.filter { !down.contains($0) }
        let candidates = up.isEmpty ? left : up
        guard let best = candidates.map({ targets[$0].priority }).min() else { return nil }
        let preferred = candidates.filter { targets[$0].priority == best }
        var total = 0
        for i in preferred {
            let weight = max(1, targets[i].weight)
            credit[i] += weight
            total += weight
        }
        guard let chosen = preferred.max(by: { (credit[$0], -$0) < (credit[$1], -$1) }) else { return nil }
        credit[chosen] -= total
        return chosen
    }

    mutating func markUp(_ index: Int) { down.remove(index) }

    /// Marks a member as down. Returns true if it was not marked already.
    mutating func markDown(_ index: Int) -> Bool { down.insert(index).inserted }
}
