// The rules behind the drills in Tests/Lab/test_networks.py and test_real_hosts.py.

import Inventory
import Testing

@Suite struct RealHostTests {
    private func inventory(_ settings: String = "", host: String = "10.0.0.1") throws -> Inventory {
        try InventoryDocument(parsing: "metadata: {name: main}\nspec:\n  \(settings)\n  hosts: {kv1: \(host)}\n", name: "test").inventory
    }

    @Test(arguments: [
        ("", "10.0.0.1", ["10.0.0.1", "10.0.0.1"]), ("", "kv1.example", ["0.0.0.0", "0.0.0.0"]),
        ("network: {listen: 0.0.0.0}", "10.0.0.1", ["0.0.0.0", "0.0.0.0"]),
        ("", "{address: kv1.example, peerAddress: 10.1.0.1}", ["0.0.0.0", "10.1.0.1"]),
    ])
    func `a member listens where it is advertised, or everywhere for a name`(settings: String, host: String, expected: [String]) throws {
        let inventory = try inventory(settings, host: host)
        #expect(ListenAddresses(of: inventory.hosts[0], in: inventory).listeners.map(\.address) == expected)
    }

    @Test(arguments: [
        ("storage: {dataDir: /home/etcd}", true), ("storage: {dataDir: /homework}", false), ("storage: {walDir: /usr/local/wal}", true),
        ("backup: {targets: {near: /var/tmp}}", true), ("server: {engine: etcd, binary: /usr/bin/etcd}", false),
        ("server: {engine: etcd, binary: /home/etcd}", true),
    ])
    func `a path that the sandbox hides is refused, unless it is in effect`(settings: String, isRefused: Bool) throws {
        let inventory = try inventory(settings)
        #expect(inventory.sandboxProblems().isEmpty != isRefused)
        #expect(inventory.sandboxProblems(besides: inventory).isEmpty)
    }

    @Test func `addresses for SSH belong to one operator's file`() throws {
        let own = try inventory("ssh: {addresses: {kv1: prod-kv1}}")
        let plain = try InventoryDocument(parsing: "metadata: {name: main}\nspec:\n  hosts: {kv1: 10.0.0.1}\n", name: "test")
        #expect(own.digest == plain.inventory.digest)
        #expect(try plain.with(own.ssh).inventory.ssh.addresses == ["kv1": "prod-kv1"])
    }
}
