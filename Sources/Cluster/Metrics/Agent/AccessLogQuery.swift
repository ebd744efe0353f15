// Finds the last change of a key in the access log of this host's member. The server's configuration says where that log is.

import AgentProtocol
import Host
import IO
import JSON
import Linux
import Protobuf
import Rules
import Systemd
import Telemetry
import YAML

enum AccessLogQuery: AgentQuery {
    static let method = RPC.Agent.findChange
    static let access = RequestAccess.operators

    static func respond(_ request: AgentPB.FindChangeRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.Document
    {
        let paths = await agent.run { $0.machine.paths }
        return await agent.runtime.offload { .init(find(request, of: paths.cluster, paths.configuration + "/server.yaml").json) }
    }

    private static func find(_ request: AgentPB.FindChangeRequest, of cluster: String, _ settings: String) -> AccessLogResult {
        let place: String
        do {
            guard case .text(let text)? = try YAMLNode.parse(FileSystem.read(settings))?["access-log"]?.scalar else {
                return AccessLogResult()
            }
            place = text
        } catch { return AccessLogResult(problem: "cannot read the server configuration: \(error)") }
        let search = AccessLogSearch(revision: request.revision, key: request.key)
        if place == AccessLogWriter.journal {
            return AccessLogResult(place: "the journal", line: search.journal(of: "covey-server@\(cluster).service"))
        }
        do throws(SystemError) {
            let found = try search.run(in: place)
            return AccessLogResult(place: place, line: found.line, since: found.since)
        } catch { return AccessLogResult(problem: "cannot read the access log: \(error)") }
    }
}

extension AccessLogSearch {
    /// Changes are found there by their revision; those of a key that is gone by going back from the last one.
    fileprivate func journal(of unit: String) -> JSONValue? {
        var found: JSONValue?
        var matches = ["_SYSTEMD_UNIT=\(unit)", "SYSLOG_IDENTIFIER=\(AccessLogWriter.journalIdentifier)"]
        if revision > 0 { matches.append("COVEY_CHANGED_REVISION=\(revision)") }
        JournalReader.forEachNewestFirst(matches) { message in
            found = match(Array(message.utf8))
            return found == nil
        }
        return found
    }
}
