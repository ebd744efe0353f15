// Stops the Kubernetes API servers on a cluster's hosts while the cluster is restored from a backup, because none may write to it
// or serve from its cache meanwhile. They are static pods: the kubelet ends a pod whose manifest is gone, and starts it when the
// manifest is back. The steps are in `Agent/Steps`.

import AgentAPI
import JSON
import Planner
import Primitives
import Recovery

/// Set the manifest aside.
package struct StopAPIServerCommand: ParameterlessCommand {
    package static let name = "stop-api-server"
    package init() {}
}

/// Put the manifest back.
package struct StartAPIServerCommand: ParameterlessCommand {
    package static let name = "start-api-server"
    package init() {}
}

/// A question. The answer is an `APIServerState`, or null where there is no API server.
package struct APIServerStateRequest: ParameterlessCommand {
    package static let name = "api-server"
    package init() {}
}

extension APIServerState {
    package init?(_ json: JSONValue) {
        guard let isSetAside = json["isSetAside"]?.bool, let isListening = json["isListening"]?.bool, let isReady = json["isReady"]?.bool,
            let words = json["details"]?.string
        else { return nil }
        self.init(isSetAside: isSetAside, isListening: isListening, isReady: isReady, words: words)
    }

    package var json: JSONValue {
        .object([
            .init("isSetAside", .bool(isSetAside)), .init("isListening", .bool(isListening)), .init("isReady", .bool(isReady)),
            .init("details", .string(details)),
        ])
    }
}

package struct APIServerController: FleetComponent {
    package let fleet: Fleet

    /// A pod has half a minute to end, and with open watches the API server needs all of it.
    private static let stopSeconds = 120
    /// The API server waits for the cluster, and fills its caches.
    private static let startSeconds = 300

    /// Nil when there is no API server.
    package func apiServerState(_ host: String) async throws(OperationError) -> APIServerState? {
        APIServerState(try await fleet.query(APIServerStateRequest(), of: host))
    }

    /// The hosts that have an API server.
    package func hosts(_ names: [String]) async throws(OperationError) -> [String] {
        var found: [String] = []
        for name in names where try await apiServerState(name) != nil { found.append(name) }
        return found
    }

    func stop(_ names: [String], _ lock: LockToken) async throws(OperationError) {
        for name in names { try await fleet.execute(StopAPIServerCommand(), lock, on: name) }
        for name in names {
            let what = "the API server on \(name), whose manifest was moved aside (check the kubelet there), has not stopped"
            try await fleet.wait(seconds: Self.stopSeconds, what) {
                // A host that does not answer is asked again.
                (try? await apiServerState(name))?.isListening == false
            }
        }
    }

    /// Starts one server after the other and waits until each answers, so that only one at a time fills its caches from the
    /// members.
    func start(_ names: [String], _ lock: LockToken) async throws(OperationError) {
        for name in names {
            try await fleet.execute(StartAPIServerCommand(), lock, on: name)
            do throws(OperationError) {
                try await fleet.wait(seconds: Self.startSeconds, "the API server on \(name) is not ready") {
                    // A host that does not answer is asked again.
                    (try? await apiServerState(name))?.isReady == true
                }
            } catch {
                // The cluster already serves, so a person has to look at the API server.
                let words = (try? await apiServerState(name))?.details ?? "agent unreachable"
                throw OperationError(code: error.code, text: "\(error.text): \(words). On \(name): crictl ps -a --name kube-apiserver")
            }
        }
    }
}
