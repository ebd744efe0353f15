// How the record reads an inventory file.

import AgentProtocol
import Inventory
import Rules
import Testing

struct InventoryFileTests {
    private func file(_ voters: [Int] = [1, 2, 3], _ settings: String = "") throws -> InventoryDocument {
        try Fixture.document(voters, generation: 0, spec: settings.isEmpty ? "" : "storage: {\(settings)}")
    }

    private func record(afterApplying files: [InventoryDocument]) throws -> ClusterRecord {
        var record = try Fixture.record()
        record.inventory = files[0]
        for file in files {
            record.target = file
            record.operation = .init(options: .init(source: .init(fingerprint: .init(file.inventory))))
            record.putTargetIntoEffect()
        }
        return record
    }

    @Test func `a replacement outlasts edits of the file, until the host that stands in is deleted`() throws {
        let replaced = try Replacement(old: "kv2", new: "kv4").applied(to: record(afterApplying: [file()]), at: 1)
        func voters(_ file: InventoryDocument) throws -> [String] { try replaced.resolving(file).inventory.voters.map(\.name) }
        #expect(try voters(file([1, 2, 3], "quota: 1GiB")) == ["kv1", "kv3", "kv4"])
        #expect(try voters(file().withoutHost("kv2")) == ["kv1", "kv3", "kv4"])
        #expect(try voters(file([1, 2])) == ["kv1", "kv4"])
        #expect(try voters(file().withoutHost("kv4")) == ["kv1", "kv2", "kv3"])
        #expect(try voters(file([2, 3, 4])) == ["kv2", "kv3", "kv4"])
        #expect(try voters(file([1, 2, 3, 4, 5])) == ["kv1", "kv2", "kv3", "kv4", "kv5"])
    }

    @Test func `deleting one of two stand-ins keeps the other`() throws {
        let all = try file([1, 2, 3, 6]).withVoters(["kv1", "kv2", "kv3"])
        var twice = try record(afterApplying: [all.withVoters(["kv1", "kv4", "kv5"])])
        twice.deviations = .init(of: twice.inventory.inventory, from: all.inventory)
        func voters(_ file: InventoryDocument) throws -> [String] { try twice.resolving(file).inventory.voters.map(\.name) }
        let tidied = try all.withoutHost("kv2").withoutHost("kv3").withoutHost("kv4")
        #expect(try voters(tidied) == ["kv1", "kv5"])
        #expect(try voters(tidied.withVoters(["kv1", "kv6"])) == ["kv1", "kv5", "kv6"])
        #expect(try voters(all.withoutHost("kv3").withoutHost("kv4")) == ["kv1", "kv2", "kv5"])
    }

    @Test func `a checkout from before a distinct change is recognized however many routine ones follow`() throws {
        let routine = try (1...45).map { try file([1, 2, 3], "maxFsyncP99: 1s, quota: \($0)GiB") }
        let record = try record(afterApplying: [file()] + routine)
        for old in try [file()] + routine.suffix(20).dropLast() { #expect(record.isUndone(by: old.inventory, resolved: old.inventory)) }
        #expect(record.appliedFiles.count <= 32)
    }

    @Test func `a file that brings a retired backup key back is outdated`() throws {
        let key = "age16zzz3tepl3r0md2qtndwujvhwwu5r5qe5jtdjkuuypp97l3z09esxhejwy"
        let old = try Fixture.document([1, 2, 3], generation: 0, spec: "backup: {targets: {near: /backup}, encryptTo: [\(key)]}").inventory
        var record = try record(afterApplying: [file()])
        #expect(!record.isUndone(by: old, resolved: old))
        record.addKeysWithCAs([key], ofKit: false)
        #expect(record.isUndone(by: old, resolved: old))
    }

    @Test(arguments: [
        ("", true), ("quota: 1GiB", true), ("quota: 2GiB", true), ("quota: 1GiB, maxFsyncP99: 1s", true), ("maxFsyncP99: 1s", true),
        ("quota: 9GiB", false), ("quota: 10GiB", false), ("quota: 9GiB, maxFsyncP99: 1s", false),
    ])
    func `an old checkout is recognized after many changes`(settings: String, isOld: Bool) throws {
        let record = try record(afterApplying: [file()] + [1, 2, 3, 4, 5, 6, 7, 9].map { try file([1, 2, 3], "quota: \($0)GiB") })
        let checkout = try file([1, 2, 3], settings).inventory
        #expect(record.isUndone(by: checkout, resolved: checkout) == isOld)
    }
}
