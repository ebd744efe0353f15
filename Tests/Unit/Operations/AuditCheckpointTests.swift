// What the operator's machine remembers about the hosts' audit logs.

import IO
import JSON
import Linux
import Rules
import TestSupport
import Testing

@testable import CoveyCLI
@testable import Host

@Suite struct AuditCheckpointTests {
    private let directory = temporaryDirectory("checkpoints")

    @Test func `a re-enrolled host may start a new log once`() throws {
        let machine = try StateDirectory(directory, cluster: "main", uid: nil)
        try machine.create()
        try AuditCheckpoints(machine).markReenrolled("kv1")
        #expect(try !AuditCheckpoints(machine).wasEnrolledAgain("kv1"), "its log was never read")
        var log = try AuditLog(directory + "/log", of: .init(host: "kv1", cluster: "main"), now: 9, on: LinuxDisk())
        for step in ["a", "b"] { try log.append([.init("step", .string(step))], at: 7) }
        let chain = try AuditLogReader(directory + "/log").check(nil)
        try AuditCheckpoints(machine).update([("kv1", chain), ("kv2", chain)])
        try AuditCheckpoints(machine).markReenrolled("kv1")
        let memory = try AuditCheckpoints(machine)
        #expect(memory.wasEnrolledAgain("kv1") && !memory.wasEnrolledAgain("kv2") && memory.anchor("kv1")?.record == 1)
        memory.update([("kv1", chain)])
        #expect(try !AuditCheckpoints(machine).wasEnrolledAgain("kv1") && AuditCheckpoints(machine).anchor("kv2") != nil)
    }
}
