// Calls the agents of one cluster by host name.

import AgentProtocol
import Inventory
import JSON
import Protobuf
import Rules
import Synchronization

package final class AgentPool: Sendable {
    package let uid: String
    /// The cluster's name.
    package let cluster: String
    let instance: AgentInstance
    package let inventoryHosts: [Inventory.Host]
    private let transport: any AgentTransport
    private let state: Mutex<(addresses: [String: String], excluded: Set<String>)>

    package init(uid: String, _ inventory: Inventory, _ transport: any AgentTransport) {
        (self.uid, cluster, instance, self.transport) = (uid, inventory.name, inventory.instance, transport)
        inventoryHosts = inventory.hosts
        state = Mutex((Dictionary(inventory.hosts.map { ($0.name, $0.address) }) { first, _ in first }, []))
    }

    /// The hosts that may be called.
    package var hosts: [String] { state.withLock { state in state.addresses.keys.filter { !state.excluded.contains($0) } }.sorted() }
    package var excluded: Set<String> { state.withLock { $0.excluded } }

    package func address(of host: String) -> String? { state.withLock { $0.addresses[host] } }
    func setAddress(_ address: String, of host: String) { state.withLock { $0.addresses[host] = address } }
    func forget(_ host: String) { state.withLock { $0.addresses[host] = nil } }

    /// These hosts are not contacted again, because they are not trusted or only cost timeouts.
    package func exclude(_ hosts: some Sequence<String>) { state.withLock { $0.excluded.formUnion(hosts) } }

    package func call<Request: WireMessage, Response: WireMessage>(
        _ host: String, _ method: MethodDescriptor, _ request: Request, seconds: Int = 15, policy: CallPolicy = .repeatable
    ) async throws(OperationError) -> Response {
        guard let address = state.withLock({ $0.excluded.contains(host) ? nil : $0.addresses[host] }) else {
            throw OperationError(
                text: "\(host) is unreachable or excluded, so it does not take part in this operation", cause: .unreachable)
        }
        return try await transport.call(
            AgentAddress(uid: uid, host: host, address: address, port: instance.agentPort), method, request, seconds: seconds,
            policy: policy)
    }

    /// Calls a method that returns a JSON document; null if the host has none.
    package func document(
        _ method: MethodDescriptor, _ request: some WireMessage, of host: String, seconds: Int = 15, policy: CallPolicy = .repeatable
    ) async throws(OperationError) -> JSONValue {
        let response: AgentPB.Document = try await call(host, method, request, seconds: seconds, policy: policy)
        do { return response.text.isEmpty ? .null : try JSONValue(parsing: response.text) } catch {
            throw OperationError(text: "\(host) has sent an invalid document: \(error)")
        }
    }

    /// `inventory` is the text to compare the host's files with; if empty, the one that they were rendered from.
    package func observe(_ host: String, against inventory: String = "", policy: CallPolicy = .patientProbe, acceptsRecent: Bool = false)
        async throws(OperationError)
        -> AgentPB.ObserveResponse
    {
        let request = AgentPB.ObserveRequest(cluster: cluster, inventory: inventory, acceptsRecent: acceptsRecent)
        let response: AgentPB.ObserveResponse = try await call(host, RPC.Agent.observe, request, seconds: 4, policy: policy)
        return response.sanitized
    }

    /// The member's state is unknown if the agent does not respond.
    package func probeMember(_ host: String, isDetailed: Bool, acceptsRecent: Bool = false) async -> AgentPB.MemberReport {
        do throws(OperationError) {
            let request = AgentPB.ProbeMemberRequest(isDetailed: isDetailed, acceptsRecent: acceptsRecent)
            return try await call(host, RPC.Agent.probeMember, request, seconds: 6, policy: .probe)
        } catch {
            return AgentPB.MemberReport(state: .unknown, reason: error.text)
        }
    }

    package func memberPage(_ path: String, of host: String) async throws(OperationError) -> [UInt8] {
        let request = AgentPB.GetMemberPageRequest(path: path)
        let response: AgentPB.GetMemberPageResponse = try await call(host, RPC.Agent.getMemberPage, request, seconds: 6, policy: .probe)
        return response.body
    }

    /// Describes a host, and compares its clock with this machine's. The shortest of a few round trips is used.
    package func describe(_ host: String, binary: String?, _ runtime: any Runtime) async throws(OperationError) -> (
        facts: AgentPB.DescribeResponse, clock: HostClockReading
    ) {
        func measure(_ binary: String) async throws(OperationError) -> (facts: AgentPB.DescribeResponse, clock: HostClockReading) {
            let (wall, start) = (Int64(clamping: runtime.wall), runtime.monotonic)
            let response: AgentPB.DescribeResponse = try await call(host, RPC.Agent.describe, AgentPB.DescribeRequest(binary: binary))
            let (facts, half) = (response.sanitized, Int64(clamping: (runtime.monotonic - start) / 2))
            return (facts, HostClockReading(offset: facts.wallClock - (wall + half), uncertainty: half))
        }
        var best = try await measure(binary ?? "")
        for _ in 1..<5 where best.clock.uncertainty > 50_000_000 {
            let clock = try await measure("").clock
            if clock.uncertainty < best.clock.uncertainty { best.clock = clock }
        }
        return best
    }
}
