// An agent's findings about its own host, as full messages with remedies. Other hosts see only the names of the findings (`HostMetrics`).
// `covey status` on the host reads the messages from the agent's status page, so both show the same text.

import AgentProtocol
import JSON
import Protobuf

package struct HostFindingMessages: Sendable, Equatable {
    package var host: String
    private var evidence: ClusterReport.Observations

    package init(_ host: String, _ seen: AgentPB.ObserveResponse) {
        self.host = host
        evidence = .init()
        evidence.add(host, seen)
    }

    package var json: JSONValue {
        func list(_ texts: [String]?) -> JSONValue { .array((texts ?? []).map { .string($0) }) }
        return .object([
            .init("name", .string(host)), .init("findings", list(evidence.findings[host])),
            .init("warnings", list(evidence.warnings[host])),
            .init("differences", list(evidence.differences[host])), .init("ownSettings", list(evidence.localSettings[host])),
            .init("notes", list(evidence.notes)),
        ])
    }

    /// Nil when the JSON is not such a document.
    package init?(_ json: JSONValue?) {
        guard let json, let host = json["name"]?.string, !host.isEmpty else { return nil }
        func list(_ name: String) -> [String]? {
            let texts = json[name]?.array?.compactMap(\.string) ?? []
            return texts.isEmpty ? nil : texts
        }
        self.host = host
        evidence = .init()
        evidence.findings[host] = list("findings")
        evidence.warnings[host] = list("warnings")
        evidence.differences[host] = list("differences")
        evidence.localSettings[host] = list("ownSettings")
        evidence.notes = list("notes") ?? []
    }
}

extension ClusterReport.Observations {
    /// Adds the findings of all hosts from their metrics. For this host, the local agent's full messages are used if available.
    package mutating func add(_ pages: [String: HostMetrics], _ own: HostFindingMessages?) {
        var pages = pages
        if let own {
            pages[own.host]?.findings = []
            pages[own.host]?.differences = 0
        }
        add(pages)
        if let own { own.add(to: &self) }
    }
}

extension HostFindingMessages {
    fileprivate func add(to other: inout ClusterReport.Observations) {
        other.findings[host] = evidence.findings[host]
        other.warnings[host] = evidence.warnings[host]
        other.differences[host] = evidence.differences[host]
        other.localSettings[host] = evidence.localSettings[host]
        other.notes += evidence.notes
    }
}
