// Requests about the Kubernetes API server on a host. It is a static pod, which the kubelet runs while its manifest is in place.

import JSON
import Recovery

/// Moves the manifest away.
package struct StopAPIServerCommand: ParameterlessCommand {
    package static let name = "stop-api-server"
    package init() {}
}

/// Moves the manifest back.
package struct StartAPIServerCommand: ParameterlessCommand {
    package static let name = "start-api-server"
    package init() {}
}

/// The response is an `APIServerState`, or null where there is no API server.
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
