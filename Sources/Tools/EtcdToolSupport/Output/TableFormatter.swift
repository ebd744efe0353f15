// The table output format, for the responses that support it.

import Primitives

struct TableFormatter {
    let form: OutputConventions

    func render(_ reply: CommandOutput) throws(ToolError) -> Bytes {
        let (header, rows): ([String], [[String]])
        switch reply {
        case .memberList(let list): (header, rows) = (MemberRows.header, MemberRows.of(list))
        case .endpointHealth(let checks):
            header = ["Endpoint", "Health", "Took", "Error"]
            rows = checks.map { [$0.endpoint, String($0.isHealthy), $0.took, $0.error ?? ""] }
        case .endpointStatus(let statuses): (header, rows) = (StatusRows.header(form), StatusRows.of(statuses, form))
        case .endpointHashKV(let hashes): (header, rows) = (HashRows.header(form), HashRows.of(hashes, form))
        case .snapshotStatus(let status): (header, rows) = (SnapshotRow.header(form), [SnapshotRow.of(status, form)])
        default: throw CommandOutput.unsupported(.table)
        }
        return Bytes(form.table(header, rows).utf8)
    }
}

extension OutputConventions {
    package func table(_ header: [String], _ rows: [[String]]) -> String {
        switch tables {
        case .dashes: AsciiTable(header, rows).text
        case .boxes: BoxTable(header, rows).text
        }
    }
}
