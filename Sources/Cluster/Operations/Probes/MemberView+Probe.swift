// Asks members for their state over their JSON gateway.

import Inventory
import JSON
import Linux
import Planner
import Primitives

extension MemberView {
    /// Asks for health and facts at the same time.
    package static func observe(_ host: Inventory.Host, _ memberHTTP: MemberHTTPClient) async -> MemberView {
        async let healthResponse = memberHTTP.send(host.address, host.clientPort, "/health")
        async let facts = Facts.fetch(host, memberHTTP)
        let health = await healthResponse
        var view = MemberView(health: .healthy, facts: await facts)
        switch health {
        case .failure(let error):
            view.health = .unreachable("\(error)")
            if case .refused = error { view.isRefused = true }
        case .success(let response):
            if response.json?["health"]?.string != "true" {
                let reason = response.json?["reason"]?.string ?? ""
                view.health = .unhealthy(reason.isEmpty ? "HTTP status \(response.status)" : reason)
            }
        }
        if case .unhealthy = view.health, view.facts?.isOutOfSpace == true, await serves(host, memberHTTP) {
            view.health = .healthy
        }
        return view
    }

    /// A member that is out of space reports that it is unhealthy, but it still votes and reads. The alarm says the rest.
    private static func serves(_ host: Inventory.Host, _ memberHTTP: MemberHTTPClient) async -> Bool {
        let request = JSONValue.object([
            .init("key", .string(Base64.encode([0]))), .init("count_only", .bool(true)),
        ])
        guard case .success(let response) = await memberHTTP.send(host.address, host.clientPort, "/v3/kv/range", request)
        else { return false }
        return response.status == 200
    }
}

extension MemberView.Facts {
    /// Nil when the member does not answer.
    package static func fetch(_ host: Inventory.Host, _ memberHTTP: MemberHTTPClient) async -> Self? {
        guard
            case .success(let response) = await memberHTTP.send(
                host.address, host.clientPort, "/v3/maintenance/status", .object([])), response.status == 200
        else { return nil }
        return response.json.flatMap { Self($0) }
    }
}

extension [String: MemberView] {
    package static func observe(_ hosts: [Inventory.Host], _ memberHTTP: MemberHTTPClient) async -> Self {
        var views = await withTaskGroup(of: (String, MemberView).self) { group in
            for host in hosts { group.addTask { (host.name, await MemberView.observe(host, memberHTTP)) } }
            var views: [String: MemberView] = [:]
            for await (name, view) in group { views[name] = view }
            return views
        }
        await views.recheckLaggingMembers(hosts, memberHTTP)
        return views
    }

    /// Members answer one after the other, and a cluster with ten thousand writes a second is hundreds of entries further at the
    /// second answer. A member is behind if half a second later it still has not applied what the longest log had then.
    private mutating func recheckLaggingMembers(_ hosts: [Inventory.Host], _ memberHTTP: MemberHTTPClient) async {
        let (longest, end) = (longestLog, Clock.monotonic() + 500_000_000)
        let behind = hosts.filter { lag(of: $0.name) ?? 0 > MemberView.lagMax }
        await withTaskGroup(of: (String, UInt64).self) { group in
            for host in behind {
                group.addTask { (host.name, await Self.applied(host, upTo: longest, until: end, memberHTTP)) }
            }
            for await (name, index) in group where index > self[name]?.facts?.appliedIndex ?? .max {
                self[name]?.facts?.appliedIndex = index
            }
        }
    }

    private static func applied(
        _ host: Inventory.Host, upTo wanted: UInt64, until end: UInt64, _ memberHTTP: MemberHTTPClient
    ) async -> UInt64 {
        var index: UInt64 = 0
        repeat {
            try? await Task.sleep(for: .milliseconds(50))  // tasks are not cancelled
            index = await MemberView.Facts.fetch(host, memberHTTP)?.appliedIndex ?? index
        } while index < wanted && Clock.monotonic() < end
        return index
    }
}
