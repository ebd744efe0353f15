// The audit log as files (torn, changed, shortened, rotated), and as the agent writes it.

import AgentProtocol
import Crypto
import Digest
import Glibc
import IO
import JSON
import Linux
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Rules

@Suite struct AuditLogTests {
    private let directory = temporaryDirectory("audit") + "/log"

    private func log(bytesMax: Int = 1 << 20, filesMax: Int = 8, host: String = "kv1") throws -> AuditLog {
        try AuditLog(directory, of: .init(host: host, cluster: "main"), now: 9, on: LinuxDisk(), bytesMax: bytesMax, filesMax: filesMax)
    }

    private func write(_ steps: [String], _ log: inout AuditLog) throws {
        for step in steps { try log.append([.init("step", .string(step)), .init("result", .string("ok"))], at: 7) }
    }

    private func file(_ segment: UInt64 = 0) -> String { "\(directory)/\(AuditChain.name(segment))" }

    private func check(_ anchor: AuditChain.Anchor? = nil) throws -> AuditChain { try AuditLogReader(directory).check(anchor) }

    private func steps() throws -> [String] {
        try AuditLogReader(directory).last(1000).split(separator: 0x0a).compactMap { AuditChain.read($0)?.json["step"]?.string }
    }

    @Test func `the chain continues across restarts and files, and deleting the oldest file is recorded`() throws {
        var first = try log(bytesMax: 600, filesMax: 3)
        try write(["a", "b", "c"], &first)
        var second = try log(bytesMax: 600, filesMax: 3)
        #expect(second.count == first.count && second.head == first.head)
        try write((0..<20).map { "s\($0)" }, &second)
        let chain = try check()
        #expect(chain.broken == nil && chain.count == second.count && chain.head == second.head)
        let first0 = try #require(chain.first)
        #expect(try first0 > 0 && AuditLogReader(directory).segments().count <= 3)
        #expect(chain.remarks.contains { $0.contains("records 0 to") || $0.contains("are removed") }, "\(chain.remarks)")
        // A file that is removed by hand leaves no record of its removal.
        unlink(file(first0))
        #expect(try check().broken?.what.contains("older records are missing") == true)
    }

    @Test func `a torn record is truncated at any offset, and the truncation is recorded`() throws {
        var log = try log()
        try write(["a", "b"], &log)
        let keep = try FileSystem.read(file()).count
        try write(["c"], &log)
        let whole = try FileSystem.read(file())
        for length in [keep + 1, keep + 64, keep + 65, keep + 66, (keep + whole.count) / 2, whole.count - 1] {
            try FileSystem.write(Array(whole.prefix(length)), to: file(), mode: 0o600)
            #expect(try check().tornBytes == length - keep)
            var again = try self.log()
            #expect(try steps() == ["a", "b", "audit"], "cut at \(length)")
            try write(["d"], &again)
            let chain = try check()
            #expect(chain.broken == nil && chain.tornBytes == 0 && chain.count == 4, "cut at \(length)")
            #expect(chain.remarks.first?.contains("\(length - keep) bytes") == true, "\(chain.remarks)")
        }
        // After a crash, a file may have its full length but zeros instead of the data.
        try FileSystem.write(Array(whole.prefix(keep)) + [UInt8](repeating: 0, count: 90), to: file(), mode: 0o600)
        _ = try self.log()
        #expect(try check().broken == nil)
    }

    @Test func `a changed, missing, added or reordered record is identified`() throws {
        var log = try log()
        try write(["a", "b", "c", "d"], &log)
        let lines = try FileSystem.read(file()).split(separator: 0x0a).map { Array($0) + [0x0a] }
        func broken(_ lines: [[UInt8]]) throws -> UInt64? {
            try FileSystem.write(Array(lines.joined()), to: file(), mode: 0o600)
            return try check().broken?.record
        }
        #expect(try broken(lines) == nil)
        var changed = lines
        changed[1][70] ^= 1
        #expect(try broken(changed) == 1)
        #expect(try broken([lines[0], lines[2], lines[3]]) == 1)
        #expect(try broken([lines[0], lines[1], lines[1], lines[2]]) == 2)
        #expect(try broken([lines[0], lines[2], lines[1], lines[3]]) == 1)
        // A changed record with a recomputed hash is detected by the next record.
        var text = String(decoding: lines[1].dropFirst(65).dropLast(), as: UTF8.self)
        text = text.replacing("\"b\"", with: "\"x\"")
        let forged = Array("\(hexadecimal(SHA256Digest.hash(Array(text.utf8)))) \(text)\n".utf8)
        #expect(try broken([lines[0], forged, lines[2], lines[3]]) == 2)
        // A chain that was rewritten entirely is detected only by comparing it with a saved anchor.
        try FileSystem.write(Array((lines.prefix(1) + [forged]).joined()), to: file(), mode: 0o600)
        #expect(try check().broken == nil)
        let anchor = AuditChain.Anchor(record: 1, hash: String(decoding: lines[1].prefix(64), as: UTF8.self))
        #expect(try check(anchor).broken?.what.contains("has changed since") == true)
        try FileSystem.write(lines[0], to: file(), mode: 0o600)
        #expect(try check(anchor).broken?.what.contains("is now missing") == true)
    }

    @Test func `a log copied from another host is rejected`() throws {
        var log = try log(host: "kv2")
        try write(["a", "b"], &log)
        #expect(try check().broken == nil, "a copy of which nobody knows whose it is")
        for (host, cluster) in [("kv1", "main"), ("kv2", "other")] {
            let broken = try AuditLogReader(directory).check(of: .init(host: host, cluster: cluster), nil).broken
            #expect(
                broken?.record == 0 && broken?.what.contains("the record is from kv2 in cluster main") == true,
                "\(String(describing: broken))")
        }
        // The agent leaves the damaged file unchanged, and continues in a new one.
        var own = try self.log()
        #expect(own.damage?.contains("the record is from kv2") == true)
        try write(["c"], &own)
        #expect(try self.log().damage != nil && steps() == ["a", "b", "audit", "c"])
    }

    @Test func `a corrupt log is preserved, and a new file records the corruption once`() throws {
        var log = try log()
        try write(["a", "b", "c"], &log)
        var bytes = try FileSystem.read(file())
        bytes[80] ^= 1
        try FileSystem.write(bytes, to: file(), mode: 0o600)
        var again = try self.log()
        #expect(again.damage?.contains("record 0") == true)
        try write(["d"], &again)
        let third = try self.log()
        #expect(try third.damage != nil && third.count == again.count && AuditLogReader(directory).segments().count == 2)
        #expect(try FileSystem.read(file()) == bytes)
        #expect(try check().broken?.record == 0)
    }

    @Test func `secrets are redacted and long texts are truncated`() throws {
        var log = try log()
        let key = String(decoding: try PrivateKey.generate().pem, as: UTF8.self)
        try log.append([.init("result", .string("cannot read " + key))], at: 1)
        let endless = String(repeating: "x", count: 99_999)
        try log.append([.init("arguments", .array([.string(key)])), .init("result", .string(endless))], at: 1)
        let text = String(decoding: try FileSystem.read(file()), as: UTF8.self)
        #expect(!text.contains("PRIVATE") && text.utf8.count < 2 * AuditLog.textBytesMax)
    }

    private func hexadecimal(_ bytes: [UInt8]) -> String {
        bytes.map { ($0 < 16 ? "0" : "") + String($0, radix: 16) }.joined()
    }
}

@Suite struct HostAuditTests {
    private let directory = temporaryDirectory("audited")
    private let backend = RecordingBackend()
    private let host: ManagedHost

    init() throws {
        host = .make(directory, backend)
        host.log.caller = Caller(.operator(""), serial: "", address: "10.0.0.9:4000")
        try host.commit { record in
            record.ballot = AgentPB.Ballot(epoch: 1, coordinator: "operator")
            record.operation = AgentPB.Operation(
                id: "op-1", kind: "restart", owner: "ann@bastion",
                epoch: 1, state: "open", plan: "7d2e",
                options: .init(overriddenChecks: ["DISK"], overrideReason: "a new disk is ordered"))
        }
    }

    private func records() throws -> [JSONValue] {
        try AuditLogReader(host.paths.audit).last(1000).split(separator: 0x0a).compactMap { AuditChain.read($0)?.json }
    }

    private func column(_ name: String) throws -> [String] { try records().map { $0[name]?.string ?? "-" } }

    @Test func `caller, address, action, overrides, refusals and results are recorded`() throws {
        try host.control([.mask])
        let stale = AgentPB.StepHeader(cluster: "main", operation: "op-0", step: "control")
        #expect(failure { try host.step(ControlServerStep.self, .init(header: stale, actions: [.stop])) }?.kind == .fenced)
        try host.end()
        #expect(try column("step") == ["lock", "mask", "mask", "control", "unlock"])
        #expect(try column("phase") == ["done", "intent", "done", "refused", "done"])
        let lock = try records()[0]
        #expect(lock["who"]?.string == "ann@bastion" && lock["identity"]?.string == "operator")
        #expect(lock["from"]?.string == "10.0.0.9:4000" && lock["plan"]?.string == "7d2e")
        #expect(lock["overrides"]?.array?.first?.string == "DISK" && lock["reason"]?.string == "a new disk is ordered")
        #expect(try records()[3]["result"]?.string?.contains("has lost the lock") == true)
        #expect(try host.observe().auditCount == 5 && host.observe().auditDamage.isEmpty)
    }

    @Test func `a step does not run if it cannot be recorded`() throws {
        try FileSystem.removeTree(host.paths.audit)
        try FileSystem.write([], to: host.paths.audit, mode: 0o600)
        #expect(throws: AgentError.self) { try host.control([.mask]) }
        #expect(backend.calls.isEmpty)
    }

    @Test func `the log is read in chunks, byte for byte`() throws {
        var chain = AuditChain()
        let all = try host.log.read(AgentPB.ReadAuditRequest(cluster: "main"))
        chain.append(segment: all.segment, all.data, isLast: all.isEnd)
        chain.end()
        #expect(chain.broken == nil && chain.count == 1 && all.isEnd)
        #expect(try Array(all.data.dropFirst(10)) == host.log.read(AgentPB.ReadAuditRequest(cluster: "main", offset: 10)).data)
    }
}
