// A queue that serves hosts round-robin, and within a host its connections. A client that enqueues a thousand items waits for all thousand;
// another client waits for only one of them.
//
//     host A: c1 x x x x x   c2 x        taken: A/c1  B/c9  A/c2  B/c9  A/c1  A/c1 ...
//     host B: c9 x x

import Primitives

struct FairQueue<Element> {
    struct Origin: Equatable {
        var host: String
        var connection: Int32
    }

    private struct ConnectionQueue {
        let connection: Int32
        var waiting = Deque<Element>()
    }

    private struct HostQueue {
        let name: String
        var connections: [ConnectionQueue]
        var count = 0
    }

    /// In round-robin order: the first host is served next, and then moves to the end.
    private var hosts: [HostQueue] = []
    private(set) var count = 0
    let countMax: Int

    init(countMax: Int) { self.countMax = countMax }

    /// If the queue overflows, evicts and returns the newest element of the host with the most elements, which may be `element` itself.
    mutating func append(_ element: Element, from origin: Origin) -> Element? {
        let host = hosts.firstIndex { $0.name == origin.host } ?? hosts.endIndex
        if host == hosts.endIndex { hosts.append(HostQueue(name: origin.host, connections: [])) }
        let line = hosts[host].connections.firstIndex { $0.connection == origin.connection } ?? hosts[host].connections.endIndex
        if line == hosts[host].connections.endIndex { hosts[host].connections.append(ConnectionQueue(connection: origin.connection)) }
        hosts[host].connections[line].waiting.append(element)
        hosts[host].count += 1
        count += 1
        return count > countMax ? removeSurplus() : nil
    }

    mutating func removeFirst() -> Element? {
        guard !hosts.isEmpty else { return nil }
        var host = hosts.removeFirst()
        var line = host.connections.removeFirst()
        let element = line.waiting.removeFirst()
        if !line.waiting.isEmpty { host.connections.append(line) }
        host.count -= 1
        if host.count > 0 { hosts.append(host) }
        count -= 1
        return element
    }

    private mutating func removeSurplus() -> Element? {
        guard let host = hosts.indices.max(by: { hosts[$0].count < hosts[$1].count }),
            let line = hosts[host].connections.indices.max(by: {
                hosts[host].connections[$0].waiting.count < hosts[host].connections[$1].waiting.count
            })
        else { return nil }
        let element = hosts[host].connections[line].waiting.removeLast()
        if hosts[host].connections[line].waiting.isEmpty { hosts[host].connections.remove(at: line) }
        hosts[host].count -= 1
        if hosts[host].count == 0 { hosts.remove(at: host) }
        count -= 1
        return element
    }
}
