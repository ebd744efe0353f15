// Verifies a hash-chained audit log. Each line begins with the SHA-256 of the rest, which contains the hash of the previous record, so a
// changed, removed or inserted record is detected. Truncation or a complete rewrite is detected only by comparing with a hash from an
// earlier check (the anchor).
//
//     5f0c...e1 {"n":12,"time":1760000000,"host":"kv1","cluster":"main",...,"previous":"91ab...07"}
//
// Each record names its host and its cluster, so a log that was copied from another host is detected.

import Digest
import Formats
import JSON
import Primitives

package struct AuditChain: Sendable {
    package struct Violation: Error, Equatable, Sendable, CustomStringConvertible {
        package var record: UInt64
        package var place: String
        package var what: String

        package var description: String { "record \(record) (\(place)): \(what)" }
    }

    package static let start = String(repeating: "0", count: 64)

    /// A record whose number and hash are already known, for example from an earlier check.
    package struct Anchor: Sendable, Equatable {
        package var record: UInt64
        package var hash: String

        package init(record: UInt64, hash: String) {
            self.record = record
            self.hash = hash
        }
    }

    /// The host and cluster that a log belongs to.
    package struct LogOwner: Sendable, Equatable {
        package var host: String
        package var cluster: String

        package init(host: String, cluster: String) {
            self.host = host
            self.cluster = cluster
        }
    }

    /// The number of the next record.
    package private(set) var count: UInt64 = 0
    /// The hash of the last record read. Nil if the log's beginning was pruned and no record has been read yet.
    package private(set) var head: String? = AuditChain.start
    /// The number of the first record that still exists.
    package private(set) var first: UInt64?
    package private(set) var broken: Violation?
    /// The number of bytes after the last whole record, which a crash may leave.
    package private(set) var tornBytes = 0
    /// The number of bytes that the whole records of the last file take up.
    package private(set) var intactBytes = 0
    /// Descriptions of the records that concern the audit log itself.
    package private(set) var remarks: [String] = []
    /// What the log says about an earlier file that was found damaged; nil if it says nothing.
    package private(set) var reportedDamage: String?
    /// Marks a record that reports a damaged file.
    package static let damagedFileField = "damaged"
    private var anchor: Anchor?
    private var pruned: UInt64?
    private var owner: LogOwner?

    /// `owner`: nil if unknown, in which case the first record determines it.
    package init(of owner: LogOwner? = nil, anchor: Anchor? = nil) {
        self.owner = owner
        self.anchor = anchor
    }

    package static func name(_ segment: UInt64) -> String {
        let digits = String(segment)
        return "audit-\(String(repeating: "0", count: max(0, 16 - digits.count)))\(digits).log"
    }

    package static func segment(_ name: String) -> UInt64? {
        guard name.hasPrefix("audit-"), name.hasSuffix(".log"), name.utf8.count == 26 else { return nil }
        return UInt64(name.dropFirst(6).dropLast(4))
    }

    /// The hash and the content of a line; nil when they do not match.
    package static func read(_ line: some Collection<UInt8>) -> (hash: String, json: JSONValue)? {
        guard line.count > 65 else { return nil }
        let hash = String(decoding: line.prefix(64), as: UTF8.self)
        let rest = Array(line.dropFirst(65))
        guard hash == Hexadecimal.encode(SHA256Digest.hash(rest)), let json = try? JSONValue(parsing: rest) else { return nil }
        return (hash, json)
    }

    /// Reads the files one by one, in order. After the first broken record it ignores the rest.
    package mutating func append(segment: UInt64, _ bytes: [UInt8], isLast: Bool) {
        guard broken == nil else { return }
        if first == nil {
            first = segment
            count = segment
            if segment > 0 { head = nil }
        }
        guard segment == count else {
            return fail(Self.name(segment), "expected record \(count) next: a file is missing or does not belong to this log")
        }
        intactBytes = 0
        for (number, line) in bytes.split(separator: 0x0a, omittingEmptySubsequences: false).enumerated() {
            if intactBytes + line.count >= bytes.count { break }
            guard append(line, "\(Self.name(segment)) line \(number + 1)") else { return }
            intactBytes += line.count + 1
        }
        tornBytes = bytes.count - intactBytes
        if tornBytes > 0 && !isLast { fail(Self.name(segment), "the record is truncated") }
    }

    private mutating func append(_ line: ArraySlice<UInt8>, _ place: String) -> Bool {
        guard let (hash, json) = Self.read(line) else {
            fail(place, "the record does not match its hash")
            return false
        }
        guard json["n"]?.uint64 == count else {
            fail(place, "out of sequence: found record \(json["n"]?.uint64.map { String($0) } ?? "without a number")")
            return false
        }
        // Records of older versions name no cluster.
        let found = LogOwner(host: json["host"]?.string ?? "", cluster: json["cluster"]?.string ?? owner?.cluster ?? "")
        if let owner, owner != found, !owner.cluster.isEmpty || owner.host != found.host {
            fail(
                place,
                "the record is from \(found.host) in cluster \(found.cluster), but this is the log of \(owner.host) in cluster "
                    + "\(owner.cluster)"
            )
            return false
        }
        owner = found
        guard let previous = json["previous"]?.string, head == nil || previous == head else {
            fail(place, "the hash chain to the previous record is broken")
            return false
        }
        if let anchor, anchor.record == count, anchor.hash != hash {
            fail(place, "the record has changed since the last check (its hash was \(anchor.hash.prefix(12)))")
            return false
        }
        if json["phase"]?.string == "log" { remarks.append("record \(count): \(json["result"]?.string ?? "")") }
        if let until = json["until"]?.uint64 { pruned = max(pruned ?? 0, until) }
        if json[Self.damagedFileField] != nil { reportedDamage = reportedDamage ?? remarks.last }
        head = hash
        count += 1
        return true
    }

    /// Completes the verification. Call this after the last file.
    package mutating func end() {
        guard broken == nil else { return }
        if let first, first > 0, pruned != first {
            broken = Violation(
                record: 0, place: "before \(Self.name(first))", what: "older records are missing, and their removal was not logged")
        }
        if let anchor, anchor.record >= count {
            broken = Violation(
                record: count, place: "the end", what: "record \(anchor.record) existed at the last check but is now missing")
        }
    }

    private mutating func fail(_ place: String, _ what: String) { broken = Violation(record: count, place: place, what: what) }
}
