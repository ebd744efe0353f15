// A record of issued or revoked certificates, with what a revocation list needs to know about each. One line of JSON is appended
// for each certificate. When a host is gone, its certificates could not be revoked without this record.
//
//     .covey/main/pki/issued                        by the operator's authorities
//     .covey/main/pki/revoked                       what every host is to know
//     /etc/covey/agent/intermediates/main/issued      by a host with an intermediate CA
//     /var/lib/covey-agent/main/revoked             what this host takes from nobody any more

import Crypto
import Glibc
import JSON
import Linux
import Planner
import Primitives
import Protobuf

package struct IssuedCertificateIndex: Sendable {
    package let path: String

    /// Above this size the book is rewritten without expired certificates.
    private static let bytesMax = 256 << 10

    package init(_ path: String) { self.path = path }

    /// The certificates that have not expired, each once, the oldest first.
    package func all(now: Int64) throws(PKIError) -> [AgentPB.IssuedCertificate] {
        // A missing book is empty.
        guard let bytes = try PKIFileSystem.readIfExists(path) else { return [] }
        var seen: Set<String> = []
        return bytes.split(separator: 0x0a).compactMap { line in
            // A crash may cut the last line short. It was never acknowledged, so it is skipped.
            guard let json = try? JSONValue(parsing: Array(line)), let record = AgentPB.IssuedCertificate(json), record.notAfter > now
            else { return nil }
            return seen.insert(record.serial).inserted ? record : nil
        }
    }

    /// The records are on the disk when this returns.
    package func add(_ records: [AgentPB.IssuedCertificate], now: Int64) throws(PKIError) {
        guard !records.isEmpty else { return }
        if let status = try PKIFileSystem.perform({ () throws(SystemError) in try FileSystem.statusIfExists(path) }),
            status.size > Self.bytesMax
        {
            return try PKIFileSystem.write(Self.lines(all(now: now) + records), to: path, mode: 0o600)
        }
        // The line break ends a line that a crash may have cut short.
        let text = Array("\n".utf8) + Self.lines(records)
        try PKIFileSystem.perform { () throws(SystemError) in
            let file = try DiskFile(opening: path, O_WRONLY | O_CREAT | O_APPEND)
            // A single write, because others may append at the same time.
            try file.append(text)
            try file.sync()
        }
    }

    private static func lines(_ records: [AgentPB.IssuedCertificate]) -> [UInt8] {
        Array(records.map { $0.json.text() + "\n" }.joined().utf8)
    }
}

extension AgentPB.IssuedCertificate {
    package init(_ certificate: Certificate, by ca: IntermediateCAKind, owner: String) {
        self.init(
            ca: ca.rawValue, serial: Hexadecimal.encode(certificate.serial), owner: owner,
            notAfter: certificate.notAfter)
    }

    package init?(_ json: JSONValue) {
        guard let ca = json["ca"]?.string, let serial = json["serial"]?.string, let owner = json["owner"]?.string,
            let notAfter = json["notAfter"]?.int64
        else { return nil }
        self.init(ca: ca, serial: serial, owner: owner, notAfter: notAfter, revoked: json["revoked"]?.int64 ?? 0)
    }

    package var json: JSONValue {
        .object([
            .init("ca", .string(ca)), .init("serial", .string(serial)), .init("owner", .string(owner)),
            .init("notAfter", .number(notAfter)), .init("revoked", .number(revoked)),
        ])
    }

    package func revoked(at time: Int64) -> AgentPB.IssuedCertificate {
        var record = self
        record.revoked = time
        return record
    }

    /// Checks a record that another host sent, since it may contain anything.
    package var isSound: Bool {
        IntermediateCAKind(rawValue: ca) != nil && serial.utf8.count <= 64 && Hexadecimal.decode(serial)?.isEmpty == false
            && owner.utf8.count <= 100
    }
}
