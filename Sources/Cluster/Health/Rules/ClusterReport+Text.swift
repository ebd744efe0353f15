// The report as text and as JSON.

import Advice
import CLI
import Inventory
import JSON
import Primitives

extension ClusterReport {
    /// The verdict with the most important numbers, followed by the findings and notes.
    package var heading: String {
        var out = "\(name)  \(level.name)  voters \(voters) quorum \(quorum) can lose \(tolerance)"
        if let leader { out += "   leader \(leader) (term \(term))   rev \(revision)" }
        if let observed { out += "   as of \(UTCTime.clock(observed).prefix(8))Z" }
        out += "\n"
        // Several findings can have the same consequence.
        let findings = findingsInOrderOfRepair
        var printed = Set(findings.map { $0.cause.line(file: file) })
        for finding in findings {
            out += "  ! [\(finding.id.code.name)] \(finding.cause.line(file: file))\n"
            let details = finding.consequences.map { $0.line(file: file) } + [finding.repair].compactMap(\.self)
            for line in details where printed.insert(line).inserted { out += "      \(line)\n" }
        }
        for difference in drift { out += "  ~ \(difference)\n" }
        for note in notes { out += "  - \(note)\n" }
        return out
    }

    /// Short enough for the ten lines of log that `systemctl status` shows, three of which are systemd's.
    package var brief: String {
        let all = findings
        var lines = ["\(name) is \(level.name). \(summary)"] + all.prefix(5).map { "[\($0.id.code.name)] \($0.headline(file: file))" }
        if all.count > 5 { lines.append("\(all.count - 5) more: \(Remedy.show(.status))") }
        return lines.map { $0 + "\n" }.joined()
    }

    package var text: String {
        // Ages are shown only when some of the information is not current.
        let showsAges = rows.contains { $0.age != nil }
        let showsReleases = rows.contains { $0.release?.isEmpty == false }
        let showsSyncs = rows.contains { $0.syncTime != nil }
        var titles = ["HOST", "ROLE", "STATE", "VER"] + (showsReleases ? ["RELEASE"] : []) + ["TERM", "LAG", "DB/IN-USE"]
        titles += (showsSyncs ? ["FSYNC99"] : []) + ["LEAF"]
        if showsAges { titles.append("AGE") }
        titles.append("ENDPOINT")
        var table = [titles]
        for row in rows { table.append(cells(row, showsAge: showsAges, showsRelease: showsReleases, showsSync: showsSyncs)) }
        return heading + TextTable.text(table)
    }

    private func cells(_ row: Row, showsAge: Bool, showsRelease: Bool, showsSync: Bool) -> [String] {
        let facts = row.view?.facts
        var cells = [row.host.name, row.role, row.state, facts?.version ?? "-"]
        if showsRelease { cells.append(row.release.flatMap { $0.isEmpty ? nil : $0 } ?? "-") }
        cells.append(facts.map { String($0.term) } ?? "-")
        cells.append(facts?.isLeader == true ? "-" : row.lag.map { String($0) } ?? "-")
        cells.append(facts.map { "\(size($0.storeBytes))/\(size($0.storeBytesInUse))" } ?? "-")
        if showsSync { cells.append(row.syncTime.map { "\($0 / 1_000_000) ms" } ?? "-") }
        cells.append(row.certificateSecondsLeft.map { $0 > 0 ? Self.age($0) : "expired" } ?? "-")
        if showsAge { cells.append(row.age.map(Self.shortAge) ?? (facts == nil ? "-" : "0 s")) }
        return cells + [row.host.clientURL]
    }

    /// What has changed since the last report, one line each; everything when there was none.
    package func changes(since before: ClusterReport?) -> [String] {
        var lines: [String] = []
        let verdict = "\(name)  \(level.name)  voters \(voters) healthy \(votersHealthy) can lose \(tolerance)"
        if before.map({
            ($0.level, $0.voters, $0.votersHealthy) != (level, voters, votersHealthy)
        }) ?? true {
            lines.append(verdict)
        }
        if let leader, before?.leader != leader { lines.append("\(name)  leader \(leader) (term \(term))") }
        for row in rows {
            let old = before?.rows.first { $0.host.name == row.host.name }
            if old?.state == row.state && old?.isMember == row.isMember { continue }
            lines.append("\(row.host.name)  \(row.isMember ? row.state : "not a member")")
        }
        for row in before?.rows ?? [] where !rows.contains(where: { $0.host.name == row.host.name }) {
            lines.append("\(row.host.name)  is gone")
        }
        func added(_ list: [String], _ old: [String]?, _ mark: String) {
            lines += list.filter { old?.contains($0) != true }.map { "\(mark) \($0)" }
        }
        added(reasons, before?.reasons, "!")
        added(drift, before?.drift, "~")
        added(notes, before?.notes, "-")
        return lines
    }

    package static func shortAge(_ seconds: Int64) -> String { seconds < 120 ? "\(seconds) s" : age(seconds) }

    private func size(_ bytes: Int64) -> String { ByteSizeFormatter.format(UInt64(clamping: bytes)) }

    package var json: JSONValue {
        .object([
            .init("schemaVersion", .number(1)), .init("cluster", .string(name)), .init("clusterID", .string(clusterID)),
            .init("level", .string(level.name)), .init("summary", .string(summary)), .init("reasons", .array(reasons.map { .string($0) })),
            .init("service", .string(service.rawValue)), .init("runningOperation", runningOperation.map { .string($0) } ?? .null),
            .init("findings", .array(findings.map { $0.json(file: file) })),
            .init("remedies", .array(remedies.map { .string($0.command(file: file)) })),
            .init("drift", .array(drift.map { .string($0) })), .init("notes", .array(notes.map { .string($0) })),
            .init("membersFrom", .string(source)),
            .init("observed", observed.map { .number(Int64($0 / 1_000_000_000)) } ?? .null),
            .init("generation", .number(generation)),
            .init("voters", .number(voters)), .init("votersHealthy", .number(votersHealthy)),
            .init("quorum", .number(quorum)),
            .init("tolerance", .number(tolerance)), .init("leader", leader.map { .string($0) } ?? .null),
            .init("term", .number(term)), .init("revision", .number(revision)),
            .init("members", .array(rows.map(Self.json))),
        ])
    }

    private static func json(_ row: Row) -> JSONValue {
        let health: String =
            switch row.view?.health {
            case .healthy?: "healthy"
            case .unhealthy?: "unhealthy"
            case .down?: "down"
            case .unknown?: "unreachable"
            case nil: "not asked"
            }
        var members: [JSONValue.Member] = [
            .init("name", .string(row.host.name)), .init("isMember", .bool(row.isMember)),
            .init("role", .string(row.role)), .init("health", .string(health)),
            .init("endpoint", .string(row.host.clientURL)),
        ]
        switch row.view?.health {
        case .unhealthy(let reason)?, .down(let reason)?, .unknown(let reason)?: members.append(.init("reason", .string(reason)))
        default: break
        }
        if let facts = row.view?.facts {
            members += [
                .init("id", .string(String(facts.memberID, radix: 16))), .init("version", .string(facts.version)),
                .init("term", .number(facts.term)), .init("raftIndex", .number(facts.raftIndex)),
                .init("appliedIndex", .number(facts.appliedIndex)), .init("lag", .number(row.lag ?? 0)),
                .init("revision", .number(facts.revision)), .init("dbSize", .number(facts.storeBytes)),
                .init("dbSizeInUse", .number(facts.storeBytesInUse)),
                .init("errors", .array(facts.errors.map { .string($0) })),
            ]
        }
        if let release = row.release, !release.isEmpty { members.append(.init("release", .string(release))) }
        if let time = row.syncTime { members.append(.init("fsyncP99Microseconds", .number(time / 1_000))) }
        if let disk = row.disk {
            members += [.init("diskFree", .number(disk.freeBytes)), .init("diskSize", .number(disk.sizeBytes))]
        }
        if let unit = row.unit { members.append(.init("unit", .string(unit))) }
        if row.view?.facts != nil { members.append(.init("ageSeconds", .number(row.age ?? 0))) }
        if let left = row.certificateSecondsLeft { members.append(.init("certificateSecondsLeft", .number(left))) }
        if let left = row.identitySecondsLeft { members.append(.init("agentCertificateSecondsLeft", .number(left))) }
        return .object(members)
    }
}
