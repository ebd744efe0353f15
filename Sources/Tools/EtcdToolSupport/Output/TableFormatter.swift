// The table output format, for the responses that support it.

import Primitives

struct TableFormatter {
    let conventions: ReleaseOutputConventions

    func render(_ reply: CommandOutput) throws(ToolError) -> Bytes {
        let (header, rows): ([String], [[String]])
        switch reply {
        case .memberList(let list): (header, rows) = (MemberRows.header, MemberRows.of(list))
        case .endpointHealth(let checks):
            header = ["Endpoint", "Health", "Took", "Error"]
            rows = checks.map { [$0.endpoint, String($0.isHealthy), $0.took, $0.error ?? ""] }
        case .endpointStatus(let statuses):
            (header, rows) = (EndpointStatusRows.header(conventions), EndpointStatusRows.of(statuses, conventions))
        case .endpointHashKV(let hashes): (header, rows) = (EndpointHashRows.header(conventions), EndpointHashRows.of(hashes, conventions))
        case .snapshotStatus(let status):
            (header, rows) = (SnapshotStatusRow.header(conventions), [SnapshotStatusRow.of(status, conventions)])
        default: throw CommandOutput.unsupported(.table)
        }
        return Bytes(conventions.table(header, rows).utf8)
    }
}

extension ReleaseOutputConventions {
    package func table(_ header: [String], _ rows: [[String]]) -> String {
        switch tables {
        case .dashes: AsciiTable(header, rows).text
        case .boxes: BoxTable(header, rows).text
        }
    }
}
