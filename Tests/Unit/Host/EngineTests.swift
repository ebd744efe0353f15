// What an inventory and a cluster need before the engine can be changed.

import Inventory
import Testing

@testable import Rules

struct EngineTests {
    private static let start = "metadata: {name: main}\nspec:\n  hosts: {kv1: 10.0.0.1}\n"

    @Test(arguments: [
        ("  server: {engine: etcd, binary: /opt/etcd} # why\n", "  server: {engine: covey, binary: /opt/etcd} # why\n"),
        ("  server:\n    # upstream's\n    engine: \"etcd\"\n", "  server:\n    # upstream's\n    engine: \"covey\"\n"),
        ("  server: {version: 3.5.1, engine: 'etcd'}\n", "  server: {version: 3.5.1, engine: 'covey'}\n"),
        ("", "  server: {engine: etcd}\n"),
        ("  server: {}\n", "  server: {engine: etcd}\n"),
        ("  server: {binary: /opt/etcd}\n", "  server: {binary: /opt/etcd, engine: etcd}\n"),
        ("  server:\n    binary: /opt/etcd\n", "  server:\n    binary: /opt/etcd\n    engine: etcd\n"),
    ])
    func `changing the engine edits only one word of the inventory`(_ before: String, _ after: String) throws {
        let (before, after) = (Self.start + before, Self.start + after)
        let file = try InventoryDocument(parsing: before)
        let other = file.inventory.engine.name == "covey" ? "etcd" : "covey"
        let changed = try file.withEngine(other)
        #expect(changed.text == after)
        #expect(changed.inventory.engine.name == other)
        let back = try changed.withEngine(file.inventory.engine.name)
        #expect(back.inventory.digest == file.inventory.digest, "it means what it meant")
        #expect(try file.withEngine(file.inventory.engine.name).text == before)
    }

    @Test(
        arguments: [
            ("3.5.0", "3.5.1", nil), ("3.5.0", "3.6.14", nil), ("3.4.0", "3.4.23", "not possible"),
            ("3.6.0", "3.5.1", "covey ctl downgrade enable 3.5"), ("3.5.0", "3.4.23", "A downgrade to 3.4 is not possible"),
            ("3.5.0", "", "is not a working etcd 3.4 to 3.7"), ("", "3.5.1", "do not report the cluster's version"),
        ] as [(String, String, String?)])
    func `etcd can join clusters of its own version or older`(_ cluster: String, _ binary: String, _ obstacle: String?) {
        let fit = EngineMigrationCheck.toEtcd(cluster, ["kv1": "3.7.1", "kv2": binary], path: "/usr/bin/etcd")
        if let obstacle { #expect(fit.obstacle?.contains(obstacle) == true, "\(fit)") } else { #expect(fit.obstacle == nil) }
    }

    @Test(
        arguments: [
            ("3.5.1", "3.5.26", "3.5.0", nil, nil), ("3.5.26", "3.6.14", "3.5.0", nil, "the cluster version is 3.6"),
            ("3.5.1", "3.6.14", "3.5.0", "Upgrade to 3.5.26 or later first", nil), ("3.6.2", "3.7.1", "3.6.0", "3.6.11 or later", nil),
            ("3.5.26", "3.7.1", "3.5.0", "Upgrade to 3.6 first", nil), ("3.6.14", "3.5.26", "3.6.0", "downgrade enable 3.5", nil),
            ("3.6.14", "3.5.26", "3.5.0", nil, nil), ("", "3.5.26", "3.5.0", nil, nil),
            ("", "3.7.1", "3.5.0", "does not report its version", nil), ("3.5.26", "", "3.5.0", "would run is unknown", nil),
            ("3.6.14", "3.5.26", "", "do not report the cluster's version", nil),
            ("3.4.23", "3.5.26", "3.4.0", nil, "NO rollback"), ("3.5.26", "3.4.23", "3.5.0", "downgrade to 3.4 is not possible", nil),
        ] as [(String, String, String, String?, String?)])
    func `an etcd upgrade needs the previous minor version at a recent enough patch`(
        _ now: String, _ next: String, _ cluster: String, _ obstacle: String?, _ note: String?
    ) {
        let step = EtcdUpgradeCheck(from: ["kv1": now, "kv2": next], to: ["kv1": next, "kv2": next], cluster: cluster)
        #expect((step.obstacle != nil) == (obstacle != nil) && step.obstacle?.contains(obstacle ?? "") != false, "\(step)")
        #expect((step.note != nil) == (note != nil) && step.note?.contains(note ?? "") != false, "\(step)")
    }

    @Test(arguments: [("3.4.23", true), ("3.5.30", true), ("3.6.14", false), ("3.7.1", false)])
    func `etcd returns to a mixed cluster only if it can work with the etcd that runs`(_ installed: String, _ fits: Bool) {
        let check = EngineMigrationCheck.toEtcd("3.4.0", ["kv1": installed], beside: ["3.4.23"], path: "/usr/bin/etcd")
        #expect((check.obstacle == nil) == fits)
    }

    @Test func `only known server versions are accepted as an engine`() {
        #expect(EtcdUpgradeCheck.version(fromVersionLine: "etcd Version: 3.7.1") == "3.7.1")
        #expect(
            ["etcd Version: 3.3.9", "covey 0.5.0", "etcd Version: 4.0.0", ""].allSatisfy {
                EtcdUpgradeCheck.version(fromVersionLine: $0).isEmpty
            })
    }

    @Test func `migrating from etcd 3.4 warns that there is no way back`() {
        #expect(EngineMigrationCheck.toCovey("3.4.0").notes.first?.contains("not to 3.4") == true)
        #expect(EngineMigrationCheck.toCovey("3.6.0").notes.first?.contains("the cluster version stays 3.6") == true)
    }

    @Test(arguments: ["", "not_decided"]) func `an unknown cluster version prevents a migration in either direction`(_ version: String) {
        #expect(EngineMigrationCheck.toCovey(version).obstacle != nil)
        #expect(EngineMigrationCheck.toEtcd(version, ["kv1": "3.7.1"], path: "/usr/bin/etcd").obstacle != nil)
    }
}
