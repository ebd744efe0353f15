// Stops and starts the Kubernetes API servers on the cluster's hosts.

import AgentProtocol
import Protobuf
import Rules

struct APIServerControl {
    private let operation: OpenOperation

    init(_ operation: OpenOperation) { self.operation = operation }

    /// No API server may write to the cluster, or serve from its cache, while the data is replaced.
    func stop(_ names: [String]) async throws(OperationError) {
        for name in names {
            try await operation.step("stop-api-server", on: name, RPC.Agent.stopAPIServer) { AgentPB.APIServerRequest(header: $0) }
        }
        for name in names {
            // A pod has half a minute to end, and with open watches the API server needs all of it.
            try await operation.wait(
                seconds: 120, "the API server on \(name), whose manifest was moved aside (check the kubelet there), has not stopped"
            ) {
                // A host that does not respond is asked again.
                (try? await operation.agents.apiServerState(name))?.isListening == false
            }
        }
    }

    /// One at a time, so that only one fills its caches from the members.
    func start(_ names: [String]) async throws(OperationError) {
        for name in names {
            try await restoreManifest(on: name)
            var state: AgentPB.APIServerState?
            do throws(OperationError) {
                try await operation.wait(seconds: 300, "the API server on \(name) is not ready") {
                    // A host that does not respond is asked again.
                    state = try? await operation.agents.apiServerState(name)
                    return state?.isReady == true
                }
            } catch {
                let details = state?.details.reported ?? "agent unreachable"
                throw OperationError(error.kind, text: "\(error.text): \(details). On \(name): crictl ps -a --name kube-apiserver")
            }
        }
    }

    func restoreManifest(on name: String) async throws(OperationError) {
        try await operation.step("start-api-server", on: name, RPC.Agent.startAPIServer) { AgentPB.APIServerRequest(header: $0) }
    }
}

extension AgentPool {
    /// Nil if the host has no API server.
    package func apiServerState(_ host: String) async throws(OperationError) -> AgentPB.APIServerState? {
        let response: AgentPB.ProbeAPIServerResponse = try await call(host, RPC.Agent.probeAPIServer, AgentPB.Empty())
        return response.state
    }
}
