// Forwards each connection to a member, by weighted round-robin among the reachable members with the best priority. A member that refuses a
// connection is skipped for the retry delay, unless all others refuse, too.

import CLI
import Glibc
import Linux
import Primitives

final class TCPProxy {
    struct Target: Sendable, Equatable {
        var name: String
        var priority: Int
        var weight: Int
    }

    private let loop: EventLoop
    private let resolver: DNSResolver
    private let retryDelay: UInt64
    private let report: (_ what: String, _ address: String, _ error: String) -> Void
    private(set) var order: WeightedRoundRobin

    init(
        _ loop: EventLoop, _ targets: [Target], retryDelay: UInt64,
        report: @escaping (_ what: String, _ address: String, _ error: String) -> Void
    ) {
        self.loop = loop
        self.retryDelay = retryDelay
        self.report = report
        resolver = DNSResolver(loop)
        order = WeightedRoundRobin(targets)
    }

    func accepted(_ client: Int32) {
        Socket.prepare(client)
        connect(client, tried: [])
    }

    private func connect(_ client: Int32, tried: Set<Int>) {
        guard let index = order.next(without: tried) else {
            Glibc.close(client)
            return
        }
        let name = order.targets[index].name
        let tried = tried.union([index])
        guard let (host, port) = HostPort.split(name) else {
            return failed(index, client, tried, "the endpoint is not of the form host:port")
        }
        resolver.resolve(host: host, port: port) { [weak self] response in
            guard let self else { return }
            switch response {
            case .failure(let error): failed(index, client, tried, "\(error)")
            case .success(let addresses):
                guard let address = addresses.first else { return failed(index, client, tried, "no such host") }
                do throws(SystemError) {
                    let member = try Socket.connect(address)
                    try PendingConnect.wait(loop, member) { [weak self] failure in
                        guard let self else { return }
                        if let failure {
                            Glibc.close(member)
                            return failed(index, client, tried, "\(failure)")
                        }
                        order.markUp(index)
                        join(client, member)
                    }
                } catch {
                    // Running out of file descriptors locally does not mean that the member is down.
                    guard [EMFILE, ENFILE].contains(error.code) else { return failed(index, client, tried, "\(error)") }
                    report("cannot serve a connection", name, "\(error)")
                    Glibc.close(client)
                }
            }
        }
    }

    private func join(_ client: Int32, _ member: Int32) {
        do throws(SystemError) { try ProxiedConnection.start(loop, client, member) } catch {
            report("cannot serve a connection", "", "\(error)")
            Glibc.close(client)
            Glibc.close(member)
        }
    }

    private func failed(_ index: Int, _ client: Int32, _ tried: Set<Int>, _ error: String) {
        if order.markDown(index) {
            report("deactivated endpoint", order.targets[index].name, error)
            loop.schedule(after: retryDelay) { [weak self] in self?.order.markUp(index) }
        }
        connect(client, tried: tried)
    }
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
