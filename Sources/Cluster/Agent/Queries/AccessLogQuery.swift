// Who changed a key last, as far as the access log of this host's member has it. The server's own configuration says where that is.

import Crypto
import GRPC
import Host
import JSON
import Linux
import Operations
import Planner
import Systemd
import Telemetry
import YAML

enum AccessLogQuery: JSONCommandQuery {
    typealias Payload = LastChangeQuery

    static func facts(
        _ payload: LastChangeQuery, of cluster: String, _ caller: AuditCaller, _ agent: AgentService
    ) async throws(GRPCStatus) -> JSONValue {
        let settings = try await agent.host(as: caller) { hostState in hostState.directories.configuration(cluster) + "/server.yaml" }
        return await runBlocking { find(payload, of: cluster, settings).json }
    }

    private static func find(_ payload: LastChangeQuery, of cluster: String, _ settings: String) -> AccessLogResult {
        let place: String
        do {
            guard case .text(let text)? = try YAMLNode.parse(FileSystem.read(settings))?["access-log"]?.scalar else {
                return AccessLogResult()
            }
            place = text
        } catch { return AccessLogResult(problem: "cannot read the server configuration: \(error)") }
        let search = AccessLogSearch(revision: payload.revision, key: payload.key)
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
