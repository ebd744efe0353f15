// Calls the agents of a cluster for the operator's commands.

import Certificates
import CoveyClient
import GRPC
import Glibc
import Inventory
import Linux
import Planner
import Primitives
import Protobuf

import struct Synchronization.Atomic

/// Hosts that did not answer, or that the operator has declared off. Nobody waits for them a second time.
package final class UnreachableHostSet: Sendable {
    private let names = Mutex<Set<String>>([])

    package func add(_ more: Set<String>) { names.withLock { $0.formUnion(more) } }
    package func has(_ name: String) -> Bool { names.withLock { $0.contains(name) } }
}

/// A flag that several tasks share.
package final class AtomicFlag: Sendable {
    private let state = Atomic<Bool>(false)

    package init() {}

    package var isSet: Bool { state.load(ordering: .sequentiallyConsistent) }
    package func set(_ value: Bool = true) { state.store(value, ordering: .sequentiallyConsistent) }
}

package struct AgentClient: Sendable {
    /// A host or the list of members has been changed. After a later failure the operation must be continued or undone.
    package let hasMadeChanges = AtomicFlag()
    package let skippedHosts = UnreachableHostSet()
    package let pendingRequests = PendingRequests()
    package let client: Client
    package let endpoints: [String: String]
    package let addresses: [String: String]
    /// The certificate that is shown to agents.
    package let credentials: TLSCredentials

    /// For an operator's command.
    package init(_ inventory: Inventory, _ directory: StateDirectory) throws(OperationError) {
        try self.init(inventory, CallerIdentity.toAgents(directory))
    }

    package init(_ inventory: Inventory, _ own: TLSCredentials) throws(OperationError) {
        self.credentials = own
        addresses = Dictionary(uniqueKeysWithValues: inventory.hosts.map { ($0.name, $0.address) })
        endpoints = Dictionary(
            uniqueKeysWithValues: inventory.hosts.map {
                ($0.name, "https://\(AddressText.inURL($0.address)):\(HostRecord.defaultPort)")
            })
        var configuration = ClientConfiguration(endpoints: endpoints.values.sorted(), timeout: .seconds(15))
        configuration.tls = .init(trustedCA: own.trustedCA, certificate: own.certificate, key: own.key)
        configuration.checksHealth = false
        do throws(ClientError) { client = try Client(configuration) } catch {
            throw OperationError(code: 3, text: "\(error)")
        }
    }

    package func call<Request: WireMessage, Response: WireMessage>(
        _ host: String, _ method: MethodDescriptor, _ request: Request, seconds: Int = 15, isSafe: Bool? = nil, isStep: Bool? = nil
    ) async throws(OperationError) -> Response {
        guard let endpoint = endpoints[host] else {
            throw OperationError(code: 3, text: "\(host) is not in the inventory")
        }
        var options = CallOptions(deadline: .after(.seconds(seconds)), endpoint: endpoint)
        // Every step first checks what is already done, so calls may be repeated.
        options.isSafe = isSafe ?? true
        let query = pendingRequests.begin("the agent on \(host)")
        defer { pendingRequests.end(query) }
        let isStep = isStep ?? Self.mutatingMethods.contains(method.path)
        do throws(ClientError) {
            let response: Response = try await client.unary(method, request, options)
            let isChanged = (response as? AgentPB.StepResponse)?.isChanged ?? (response as? CommandResponse)?.isChanged ?? true
            if isStep && isChanged { hasMadeChanges.set() }
            return response
        } catch {
            // The step may have taken effect all the same.
            if isStep { hasMadeChanges.set() }
            let detail = error.detail.isEmpty ? "" : " (\(error.detail))"
            // The lines of another host's message are indented to set them apart.
            let message = error.message.replacing("\n", with: "\n  ")
            let remedy =
                error.isCertificateExpired
                ? "; the agent's certificate or this machine's has expired: \(AgentIdentity.reenrollAdvice(host))" : ""
            throw OperationError(
                code: error.code.number == AgentStatusCode.releaseRejected.rawValue ? 3 : 1,
                text: "agent on \(host): \(message)\(detail)\(remedy)",
                isTimeout: error.code == .deadlineExceeded && error.detail.isEmpty, isRefusal: error.code == .failedPrecondition)
        }
    }

    /// Asks all agents at the same time. Hosts whose agents do not answer are missing from the result. `retriesWhenBusy`: ask once more
    /// when an agent is reachable but too busy to answer. `text`: the inventory with which hosts compare their files; empty for the
    /// one in effect there.
    package func observe(
        _ hosts: [String], _ cluster: String, against text: String = "", retriesWhenBusy: Bool = true
    ) async -> [String: AgentPB.ObserveResponse] {
        await withTaskGroup(of: (String, AgentPB.ObserveResponse?).self) { group in
            for host in hosts {
                group.addTask {
                    if skippedHosts.has(host) { return (host, nil) }
                    if await reachability(to: host) == .refused { return (host, nil) }
                    let request = AgentPB.ObserveRequest(cluster: cluster, inventory: text)
                    do throws(OperationError) {
                        return (host, try await call(host, RPC.Agent.observe, request, seconds: 4))
                    } catch {
                        // A host that does not answer is missing from the result.
                        guard retriesWhenBusy, error.isTimeout, await reachability(to: host) == .open else { return (host, nil) }
                        return (host, try? await call(host, RPC.Agent.observe, request, seconds: 12))
                    }
                }
            }
            var all: [String: AgentPB.ObserveResponse] = [:]
            for await (host, seen) in group { all[host] = seen }
            return all
        }
    }

    /// The steps that change a host. Unused keys and programs do not count as changes.
    private static let mutatingMethods: Set<String> = [
        RPC.Agent.writeLedger.path, RPC.Agent.installCertificates.path, RPC.Agent.obtainCertificates.path, RPC.Agent.render.path,
        RPC.Agent.control.path, RPC.Agent.quarantine.path, RPC.Agent.installCA.path, RPC.Agent.activateRelease.path,
    ]

    package enum Reachability {
        /// Nobody listens there, so waiting is pointless.
        case refused
        case open
        /// Neither is certain.
        case unknown
    }

    private static let connectProbeMilliseconds = 200

    package func reachability(to host: String) async -> Reachability {
        guard let address = addresses[host], AddressText.isIP(address),
            let place = try? SocketAddress.resolve(host: address, port: String(HostRecord.defaultPort)).first
        else { return .unknown }
        do throws(SystemError) {
            let descriptor = try Socket.connect(place)
            defer { close(descriptor) }
            var pollEntry = pollfd(fd: descriptor, events: Int16(POLLOUT), revents: 0)
            // This wait must not keep others from asking.
            for _ in 0..<Self.connectProbeMilliseconds / 10 where unsafe poll(&pollEntry, 1, 0) != 1 {
                try? await Task.sleep(for: .milliseconds(10))  // tasks are not cancelled
            }
            guard unsafe poll(&pollEntry, 1, 0) == 1 else { return .unknown }
            let code = Socket.pendingError(descriptor)
            return code == 0 ? .open : code == ECONNREFUSED ? .refused : .unknown
        } catch { return error.code == ECONNREFUSED ? .refused : .unknown }
    }

    /// Runs the same step on all hosts at the same time. The first failure is thrown; the other hosts still complete their step.
    package func runOnAll(_ hosts: [String], _ step: @escaping @Sendable (String) async throws(OperationError) -> Void)
        async throws(OperationError)
    {
        let results = await withTaskGroup(of: (String, Result<Void, OperationError>).self) { group in
            for host in hosts {
                group.addTask {
                    do throws(OperationError) {
                        try await step(host)
                        return (host, .success(()))
                    } catch { return (host, .failure(error)) }
                }
            }
            var all: [(String, Result<Void, OperationError>)] = []
            for await result in group { all.append(result) }
            return all
        }
        for (_, result) in results.sorted(by: { $0.0 < $1.0 }) {
            if case .failure(let error) = result { throw error }
        }
    }
}
