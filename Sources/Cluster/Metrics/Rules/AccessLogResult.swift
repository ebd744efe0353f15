// Finds out who last changed a key, from the members' access logs.

import JSON
import Primitives

/// The result of searching one member's access log.
package struct AccessLogResult: Sendable, Equatable {
    /// The log's location; empty if the member has no access log.
    package var location = ""
    /// The log line that records the change.
    package var line: JSONValue?
    /// When the oldest line was written, if that is known.
    package var since: String?
    /// Why the log could not be searched.
    package var failure: String?

    package init(place: String = "", line: JSONValue? = nil, since: String? = nil, problem: String? = nil) {
        self.location = place
        self.line = line
        self.since = since
        self.failure = problem
    }

    package init(_ json: JSONValue) {
        location = json["location"]?.string ?? ""
        line = json["line"].flatMap { $0 == .null ? nil : $0 }
        since = json["since"]?.string
        failure = json["failure"]?.string
    }

    package var json: JSONValue {
        .object([
            .init("location", .string(location)), .init("line", line ?? .null), .init("since", since.map { .string($0) } ?? .null),
            .init("failure", failure.map { .string($0) } ?? .null),
        ])
    }

    var wasSearched: Bool { failure == nil && !location.isEmpty }

    fileprivate var noResultReason: String {
        if let failure { return failure }
        if location.isEmpty { return "access log is disabled (spec.server.accessLog in the inventory)" }
        return "no entry in \(location)" + (since.map { ", which begins at \($0)" } ?? "")
    }
}

/// Combines the key's current state with the results from all access logs.
package struct KeyLastChangeReport: Sendable {
    /// A key as it is now.
    package struct CurrentValue: Sendable {
        package var revision: Int64
        package var created: Int64
        package var version: Int64
        package var lease: Int64

        package init(revision: Int64, created: Int64, version: Int64, lease: Int64) {
            (self.revision, self.created, self.version, self.lease) = (revision, created, version, lease)
        }
    }

    package var name: String
    /// Nil if the key does not exist or could not be read.
    package var current: CurrentValue?
    /// Why the key could not be read.
    package var readFailure: String?
    /// The result from each host, in inventory order.
    package var findings: [(host: String, finding: AccessLogResult)]

    package init(name: String, current: CurrentValue?, readFailure: String?, findings: [(host: String, finding: AccessLogResult)]) {
        self.name = name
        self.current = current
        self.readFailure = readFailure
        self.findings = findings
    }

    /// The latest change found in any log.
    package var change: (host: String, line: JSONValue)? {
        let all = findings.compactMap { host, finding in finding.line.map { (host: host, line: $0) } }
        return all.max { ($0.line["revision"]?.int64 ?? 0) < ($1.line["revision"]?.int64 ?? 0) }
    }

    package var text: String {
        var out = name + "\n"
        if let current {
            out += "  revision \(current.revision), version \(current.version), created at revision \(current.created)"
            out += current.lease == 0 ? "\n" : ", with lease \(String(UInt64(bitPattern: current.lease), radix: 16))\n"
        } else {
            out += readFailure.map { "  Cannot read the key's current state: \($0)\n" } ?? "  The key does not exist.\n"
        }
        guard let (host, line) = change else { return out + "No record of the last change:\n" + describeMissing(findings) }
        out += describeChange(host, line)
        // Only one member logs each revision. If the current revision is unknown, an unsearched log may hold a newer change.
        let unseen = findings.filter { !$0.finding.wasSearched }
        if current == nil && !unseen.isEmpty {
            out += "These logs were not searched and may contain a newer change:\n" + describeMissing(unseen)
        }
        return out
    }

    private func describeChange(_ host: String, _ line: JSONValue) -> String {
        func text(_ name: String) -> String { line[name]?.string ?? "" }
        let isDeletion = line["keys"]?.array?.contains { $0["delete"] != nil } ?? false
        let verb = current != nil ? "written" : readFailure != nil ? "last changed" : isDeletion ? "deleted" : "last written"
        let names = [("user", text("user")), ("certificate", text("certificate"))].filter { !$0.1.isEmpty }.map { "\($0) \($1)" }
        let who =
            text("call") == "LeaseExpired" ? "lease expiry" : names.isEmpty ? "an unnamed client" : names.joined(separator: ", ")
        var out = "\(verb) by \(who), from \(text("from"))\n"
        out += "  \(text("ts")), revision \(line["revision"]?.int64 ?? 0), \(text("call")) through \(host)\n"
        if current == nil, readFailure == nil, !isDeletion { out += "  The deletion is not recorded.\n" }
        return out
    }

    private func describeMissing(_ findings: [(host: String, finding: AccessLogResult)]) -> String {
        findings.map { "  \($0.host): \($0.finding.noResultReason)\n" }.joined()
    }

    package var json: JSONValue {
        .object([
            .init("schemaVersion", .number(1)), .init("key", .string(name)),
            .init("revision", current.map { .number($0.revision) } ?? .null),
            .init("readFailure", readFailure.map { .string($0) } ?? .null),
            .init("change", change.map { .object([.init("through", .string($0.host))] + ($0.line.members ?? [])) } ?? .null),
            .init("members", .array(findings.map { .object([.init("host", .string($0.host))] + ($0.finding.json.members ?? [])) })),
        ])
    }
}
