// An agent's findings about its own host, as full messages with remedies. Other hosts see only the names of the findings (`HostPage`).
// `covey status` on the host reads the messages from the agent's status page, so both show the same text.

import JSON
import Protobuf

package struct HostWords: Sendable, Equatable {
    package var host: String
    private var evidence: ClusterReport.Evidence

    package init(_ host: String, _ seen: AgentPB.ObserveResponse) {
        self.host = host
        evidence = .init()
        evidence.take(host, seen)
    }

    package var json: JSONValue {
        func list(_ texts: [String]?) -> JSONValue { .array((texts ?? []).map { .string($0) }) }
        return .object([
            .init("name", .string(host)), .init("troubles", list(evidence.troubles[host])),
            .init("warnings", list(evidence.warnings[host])),
            .init("differences", list(evidence.differences[host])), .init("ownSettings", list(evidence.ownSettings[host])),
            .init("news", list(evidence.news)),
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
        evidence.troubles[host] = list("troubles")
        evidence.warnings[host] = list("warnings")
        evidence.differences[host] = list("differences")
        evidence.ownSettings[host] = list("ownSettings")
        evidence.news = list("news") ?? []
    }
}

extension ClusterReport.Evidence {
    /// Adds the findings of all hosts from their metrics. For this host, the local agent's full messages are used if available.
    package mutating func take(_ pages: [String: HostPage], _ own: HostWords?) {
        var pages = pages
        if let own {
            pages[own.host]?.troubles = []
            pages[own.host]?.differences = 0
        }
        take(pages)
        if let own { own.add(to: &self) }
    }
}

extension HostWords {
    fileprivate func add(to other: inout ClusterReport.Evidence) {
        other.troubles[host] = evidence.troubles[host]
        other.warnings[host] = evidence.warnings[host]
        other.differences[host] = evidence.differences[host]
        other.ownSettings[host] = evidence.ownSettings[host]
        other.news += evidence.news
    }
}
