// The journal of the steps that an agent began and finished, one record per line. A line is synced before the step begins and after
// it is done. Each line begins with the CRC-32C of the rest and contains the checksum of the line before, so changed or missing
// lines are noticed. A torn last line is what a crash leaves, and is cut off.
//
//     8f1c02aa {"n":12,"time":...,"op":"...","epoch":3,"step":"render","phase":"intent","previous":"51bb90fe"}

import Crypto
import Glibc
import JSON
import Linux
import Primitives

package struct StepJournal {
    package struct Record: Sendable, Equatable {
        package enum Phase: String, Sendable { case intent, done, failed }

        var operation: String
        var epoch: UInt64
        var step: String
        var phase: Phase
        var evidence = ""
    }

    let path: String
    private(set) var count: Int64 = 0
    private var last = "00000000"
    /// Damage found in the existing journal; nil when there is none.
    private(set) var damage: String?
    /// Steps that began but have no end, because of a crash.
    private(set) var open: [String] = []

    init(_ path: String) throws(PKIError) {
        self.path = path
        guard let bytes = try PKIFileSystem.readIfExists(path) else { return }
        var whole = 0
        for (number, line) in bytes.split(separator: 0x0a, omittingEmptySubsequences: false).enumerated() {
            let isTorn = whole + line.count >= bytes.count
            if isTorn { break }
            guard let (checksum, json) = Self.check(line) else {
                damage = "\(path) line \(number + 1) does not match its checksum"
                break
            }
            if json["previous"]?.string != last {
                damage = damage ?? "\(path): line \(number + 1) breaks the checksum chain"
            }
            note(json["step"]?.string ?? "", json["phase"]?.string ?? "")
            last = checksum
            count += 1
            whole += line.count + 1
        }
        guard damage == nil && whole < bytes.count else { return }
        try PKIFileSystem.perform { () throws(SystemError) in try DiskFile(opening: path, O_WRONLY).truncate(to: whole) }
    }

    private mutating func note(_ step: String, _ phase: String) {
        if phase == Record.Phase.intent.rawValue { open.append(step) } else { open.removeAll { $0 == step } }
    }

    private static func check(_ line: ArraySlice<UInt8>) -> (String, JSONValue)? {
        guard line.count > 9 else { return nil }
        let checksum = String(decoding: line.prefix(8), as: UTF8.self)
        let rest = Array(line.dropFirst(9))
        guard checksum == hexadecimal(CRC32C.of(rest)), let json = try? JSONValue(parsing: rest) else { return nil }
        return (checksum, json)
    }

    private static func hexadecimal(_ value: UInt32) -> String {
        let text = String(value, radix: 16)
        return String(repeating: "0", count: 8 - text.count) + text
    }

    /// The record is on the disk when this returns.
    mutating func append(_ record: Record, at time: Int64) throws(SystemError) {
        let json = JSONValue.object([
            .init("n", .number(count)), .init("time", .number(time)), .init("op", .string(record.operation)),
            .init("epoch", .number(record.epoch)), .init("step", .string(record.step)),
            .init("phase", .string(record.phase.rawValue)), .init("evidence", .string(record.evidence)),
            .init("previous", .string(last)),
        ])
        let text = Array(json.text().utf8)
        let checksum = Self.hexadecimal(CRC32C.of(text))
        let line = Array("\(checksum) ".utf8) + text + [0x0a]
        let file = try DiskFile(opening: path, O_WRONLY | O_CREAT | O_APPEND)
        if count == 0 { try FileSystem.syncParent(of: path) }
        try file.append(line)
        try file.syncData()
        last = checksum
        count += 1
        note(record.step, record.phase.rawValue)
    }

    /// The complete records with numbers above `after`, for the audit log, up to the first damaged one.
    static func records(_ path: String, after: Int64) throws(SystemError) -> [(number: Int64, json: JSONValue)] {
        guard let bytes = try FileSystem.readIfExists(path) else { return [] }  // as below
        var found: [(number: Int64, json: JSONValue)] = []
        for (number, line) in bytes.split(separator: 0x0a).enumerated() {
            guard let (_, json) = check(line) else { break }
            if number > after { found.append((Int64(number), json)) }
        }
        return found
    }

    /// The last lines, oldest first, without their checksums.
    package static func tail(_ path: String, _ limit: Int) throws(SystemError) -> [String] {
        guard let bytes = try FileSystem.readIfExists(path) else { return [] }  // no journal: nothing was done
        return bytes.split(separator: 0x0a).suffix(limit).map { String(decoding: $0.dropFirst(9), as: UTF8.self) }
    }
}
