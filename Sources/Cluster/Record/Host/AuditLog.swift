// The audit log on every host: who did what to a cluster, from where, and with what result. Records are only appended, and are on
// the disk before the action takes effect.
//
//     /var/lib/covey-agent/main/audit/audit-0000000000000000.log     by the number of the first record
//                                     audit-0000000000009120.log     the last one grows
//
// A crash may leave part of a record on which nothing relied yet. That part is cut off, and a new record says so. A file that is
// damaged in any other way is left as it is for investigation; a new file begins with a record that names it.

import Crypto
import Digest
import Glibc
import IO
import JSON
import Linux
import Primitives
import Rules

struct AuditLog {
    static let segmentBytesMax = 4 << 20
    /// When there are more files the oldest is deleted, and a record says so.
    static let segmentsMax = 32
    /// Longer texts are truncated.
    static let textBytesMax = 4096

    let directory: String
    private let disk: any Disk
    private let owner: AuditChain.LogOwner
    private let bytesMax: Int
    private let filesMax: Int
    private(set) var count: UInt64 = 0
    private(set) var head = AuditChain.start
    /// The damage in the previous file; nil when it is intact.
    private(set) var damage: String?
    private var segment: UInt64 = 0
    private var length = 0

    init(
        _ directory: String, of owner: AuditChain.LogOwner, now: Int64, on disk: any Disk, bytesMax: Int = AuditLog.segmentBytesMax,
        filesMax: Int = AuditLog.segmentsMax
    ) throws(SystemError) {
        self.directory = directory
        self.disk = disk
        self.owner = owner
        self.bytesMax = bytesMax
        self.filesMax = filesMax
        try disk.makeDirectories(directory)
        let segments = try AuditLogReader(directory, on: disk).segments()
        guard let last = segments.last else { return }
        segment = last
        let bytes = try AuditLogReader(directory, on: disk).read(last)
        var chain = AuditChain(of: owner)
        chain.append(segment: last, bytes, isLast: true)
        count = chain.count
        head = chain.head ?? AuditChain.start
        damage = chain.reportedDamage
        if chain.head == nil, let before = segments.dropLast().last {
            // A new file knows nothing yet, so the previous one is read.
            let older = try AuditLogReader(directory, on: disk).read(before)
            var olderChain = AuditChain(of: owner)
            olderChain.append(segment: before, older, isLast: true)
            head = (olderChain.broken == nil ? olderChain.head : nil) ?? Hexadecimal.encode(SHA256Digest.hash(older))
        }
        try reopen(chain, bytes, now)
    }

    private mutating func reopen(_ chain: AuditChain, _ bytes: [UInt8], _ now: Int64) throws(SystemError) {
        if let broken = chain.broken {
            let name = AuditChain.name(segment)
            // The chain cannot be continued, so the new one begins with the hash of everything that was found.
            head = Hexadecimal.encode(SHA256Digest.hash(bytes))
            count = segment + UInt64(bytes.split(separator: 0x0a).count) + 1
            segment = count
            length = 0
            let text = "the file \(name) does not hold: \(broken); it is kept as it is"
            damage = text
            return try append(remark(text) + [.init(AuditChain.damagedFileField, .string(name))], at: now)
        }
        length = chain.intactBytes
        guard chain.tornBytes > 0 else { return }
        try append(remark("truncated \(chain.tornBytes) bytes of a partial record left by an agent crash"), at: now)
    }

    private func path(_ segment: UInt64) -> String { "\(directory)/\(AuditChain.name(segment))" }

    private func remark(_ text: String) -> [JSONValue.Member] {
        [.init("who", .string("agent:\(owner.host)")), .init("step", .string("audit")), .init("phase", .string("log"))]
            + [.init("result", .string(text))]
    }

    // MARK: Writing

    /// The record is on the disk when this returns. When it throws, the next record replaces what was written of this one.
    mutating func append(_ members: [JSONValue.Member], at time: Int64) throws(SystemError) {
        if length >= bytesMax { try rotate(time) }
        let json = JSONValue.object(
            [
                .init("n", .number(count)), .init("time", .number(time)), .init("host", .string(owner.host)),
                .init("cluster", .string(owner.cluster)),
            ] + members.map(Self.redacted)
                + [.init("previous", .string(head))])
        let text = Array(json.text().utf8)
        let hash = Hexadecimal.encode(SHA256Digest.hash(text))
        let line = Array("\(hash) ".utf8) + text + [0x0a]
        try disk.append(line, to: path(segment), after: length)
        length += line.count
        head = hash
        count += 1
    }

    private mutating func rotate(_ time: Int64) throws(SystemError) {
        segment = count
        length = 0
        let all = try AuditLogReader(directory, on: disk).segments()
        guard all.count >= filesMax, all.count > 1 else { return }
        // The removal is recorded first. After a crash in between, it is recorded again.
        let keptFrom = all[1]
        var text = remark("records \(all[0]) to \(keptFrom - 1) are removed: there are \(filesMax) newer files")
        text.append(.init("until", .number(keptFrom)))
        try append(text, at: time)
        // If the file stays, the next rotation removes it. That must not block the record that is being written.
        bestEffort { try disk.remove(path(all[0])) }
    }

    /// Keeps secrets out of the texts of errors, and limits their length.
    private static func redacted(_ member: JSONValue.Member) -> JSONValue.Member {
        func plain(_ value: JSONValue) -> JSONValue {
            switch value {
            case .string(let text):
                let upper = text.uppercased().utf8
                if upper.contains("PRIVATE KEY-----".utf8) || upper.contains("AGE-SECRET-KEY-".utf8) {
                    return .string("(redacted: may contain a secret)")
                }
                if text.utf8.count <= textBytesMax { return value }
                return .string(String(decoding: text.utf8.prefix(textBytesMax), as: UTF8.self) + "...")
            case .array(let values): return .array(values.map(plain))
            default: return value
            }
        }
        return JSONValue.Member(member.name, plain(member.value))
    }
}
