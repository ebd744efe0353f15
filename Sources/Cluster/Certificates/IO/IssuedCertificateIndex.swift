// An append-only index of certificates, one line of JSON each, with the facts that a revocation list needs.
//
//     .covey/main/pki/issued      issued on this machine
//     .covey/main/pki/revoked     known to be revoked, for a recovery or a restore whose hosts lack them

import AgentProtocol
import Crypto
import JSON
import Linux
import Primitives
import Protobuf
import Rules

package struct IssuedCertificateIndex: Sendable {
    package let path: String

    private let disk: any Disk

    package init(_ path: String, on disk: any Disk = LinuxDisk()) { (self.path, self.disk) = (path, disk) }

    /// The unexpired certificates, without duplicates, oldest first. A missing index is empty.
    package func all(now: Int64) throws(PKIError) -> [AgentPB.IssuedCertificate] {
        guard let bytes = try disk.pki.readIfExists(path) else { return [] }
        var seen: Set<String> = []
        var entries: [AgentPB.IssuedCertificate] = []
        let lines = Self.withoutTornLine(bytes).split(separator: 0x0a, omittingEmptySubsequences: false)
        for (index, line) in lines.enumerated() where !line.isEmpty {
            guard let entry = Self.entry(line) else {
                throw .library(
                    what: "\(path):\(index + 1)",
                    reason: "is not a valid certificate entry. Restore the file from a copy, or repair or delete that line")
            }
            if entry.notAfter > now, seen.insert(entry.serial).inserted { entries.append(entry) }
        }
        return entries
    }

    /// The entries are durable when this returns.
    package func add(_ entries: [AgentPB.IssuedCertificate], now: Int64) throws(PKIError) {
        let entries = entries.filter { $0.notAfter > now }
        guard !entries.isEmpty else { return }
        try disk.pki.perform { disk throws(SystemError) in
            // Other commands may append at the same time.
            try disk.withLock(path) { () throws(SystemError) in
                let kept = Self.withoutTornLine(try disk.read(path))
                let separator = kept.isEmpty || kept.last == 0x0a ? "" : "\n"
                try disk.append(Array((separator + entries.map { $0.json.text() + "\n" }.joined()).utf8), to: path, after: kept.count)
            }
        }
    }

    /// Copies a record's lists to the indexes in the directory `pki`, because hosts are enrolled before they have a record.
    package static func addCertificates(of record: ClusterRecord, to pki: String, now: Int64) throws(PKIError) {
        try Self(pki + "/issued").add(record.issued.filter(\.isSound), now: now)
        try Self(pki + "/revoked").add(record.revoked.filter(\.isSound), now: now)
    }

    /// A crash may leave an incomplete last line, which was never acknowledged.
    private static func withoutTornLine(_ bytes: [UInt8]) -> ArraySlice<UInt8> {
        let start = bytes.lastIndex(of: 0x0a).map { $0 + 1 } ?? 0
        return entry(bytes[start...]) == nil ? bytes[..<start] : bytes[...]
    }

    private static func entry(_ line: ArraySlice<UInt8>) -> AgentPB.IssuedCertificate? {
        // The caller decides what an invalid line means.
        (try? JSONValue(parsing: Array(line))).flatMap { AgentPB.IssuedCertificate($0) }.flatMap { $0.isSound ? $0 : nil }
    }
}

extension AgentPB.IssuedCertificate {
    package init(_ certificate: Certificate, by ca: CAKind, owner: String, hasCAKeys: Bool = false) {
        self.init(
            ca: ca.rawValue, serial: Hexadecimal.encode(certificate.serial), owner: owner,
            notAfter: certificate.notAfter, hasCaKeys: hasCAKeys)
    }

    package init?(_ json: JSONValue) {
        guard let ca = json["ca"]?.string, let serial = json["serial"]?.string, let owner = json["owner"]?.string,
            let notAfter = json["notAfter"]?.int64
        else { return nil }
        self.init(
            ca: ca, serial: serial, owner: owner, notAfter: notAfter, revoked: json["revoked"]?.int64 ?? 0,
            hasCaKeys: json["hasCAKeys"]?.bool ?? false)
    }

    package var json: JSONValue {
        .object(
            [
                .init("ca", .string(ca)), .init("serial", .string(serial)), .init("owner", .string(owner)),
                .init("notAfter", .number(notAfter)), .init("revoked", .number(revoked)),
            ] + (hasCaKeys ? [.init("hasCAKeys", .bool(true))] : []))
    }

    package func revoked(at time: Int64) -> AgentPB.IssuedCertificate {
        var record = self
        record.revoked = time
        return record
    }

    /// Whether the fields are well-formed.
    package var isSound: Bool {
        CAKind(rawValue: ca) != nil && serial.utf8.count <= 64 && Hexadecimal.decode(serial)?.isEmpty == false
            && owner.utf8.count <= 100
    }
}
