// The report that an agent leaves in /run/covey for the health unit and for local users, who have no certificate (ADR 49).

import Glibc
import JSON
import Linux
import Rules

package struct PublishedHealth: Sendable {
    /// An agent whose rounds take longer than this many seconds hangs.
    private static let ageMax: Int64 = 60
    private static let suffix = ".json"

    /// The output of `covey status`.
    package let text: String
    /// The output with `--quiet`.
    package let brief: String
    package let json: JSONValue
    package let exitCode: Int32
    package let detailedExitCode: Int32

    private static var monotonicSeconds: Int64 { Int64(Clock.monotonic() / 1_000_000_000) }
    private static func directory(_ root: String) -> String { root + "/run/covey" }
    private static func path(_ cluster: String, _ root: String) -> String { "\(directory(root))/\(cluster)\(suffix)" }

    /// The clusters for which an agent has published a report since the host was started.
    package static func clusters(root: String) throws(SystemError) -> [String] {
        let names = try FileSystem.ifExists { () throws(SystemError) in try FileSystem.names(in: directory(root)) } ?? []
        return names.filter { $0.hasSuffix(suffix) }.map { String($0.dropLast(suffix.count)) }.sorted()
    }

    /// Nil if there is no report, or if the agent that wrote it has ended or hangs.
    package init?(cluster: String, root: String) throws {
        guard let bytes = try FileSystem.readIfExists(Self.path(cluster, root)) else { return nil }
        let file = try JSONValue(parsing: bytes)
        func number(_ name: String) -> Int32? { file[name]?.int64.flatMap { Int32(exactly: $0) } }
        guard let process = number("process"), let written = file["written"]?.int64, let text = file["text"]?.string,
            let json = file["status"], let exitCode = number("exitCode"), let detailedExitCode = number("detailedExitCode")
        else { throw SystemError("read", Self.path(cluster, root), code: EINVAL, detail: "it is not a health report") }
        let isRunning = process > 0 && (kill(process, 0) == 0 || errno == EPERM)
        guard isRunning, (Self.monotonicSeconds - Self.ageMax...Self.monotonicSeconds).contains(written) else { return nil }
        self.text = text
        // An agent that has not been restarted since an upgrade may not write it.
        brief = file["brief"]?.string ?? text
        self.json = json
        self.exitCode = exitCode
        self.detailedExitCode = detailedExitCode
    }

    /// The findings of the last report since the host was started, however old it is.
    package static func lastFindings(cluster: String, root: String) throws -> [Finding] {
        guard let bytes = try FileSystem.readIfExists(path(cluster, root)) else { return [] }
        return try JSONValue(parsing: bytes)["status"]?["findings"]?.array?.compactMap(Finding.init(published:)) ?? []
    }

    package static func write(_ report: ClusterReport, root: String) throws(SystemError) {
        let file = JSONValue.object([
            .init("process", .number(getpid())), .init("written", .number(monotonicSeconds)), .init("exitCode", .number(report.exitCode)),
            .init("detailedExitCode", .number(report.detailedExitCode)), .init("text", .string(report.text)), .init("status", report.json),
            .init("brief", .string(report.brief)),
        ])
        try FileSystem.makeDirectories(directory(root), mode: 0o755)
        try FileSystem.writeUnsynced(Array(file.text().utf8), to: path(report.name, root), mode: 0o644)
    }

    package static func remove(cluster: String, root: String) throws(SystemError) { try FileSystem.remove(path(cluster, root)) }
}
