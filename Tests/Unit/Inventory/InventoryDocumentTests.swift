// Edits of an inventory's text in every YAML style, and values that must never reach a rendered file.

import Inventory
import InventorySupport
import JSON
import Testing

@Suite struct InventoryDocumentTests {
    private static let block = """
        # é top
        metadata:
          name: main # name
        spec:
          server:
          hooks:
            beforeStep:
            - /bin/true
          hosts:
            a: ::2 # first
            b:
              address: '10.0.0.2'
            c: {address: 10.0.0.3, role: "spare"}
          tls:
            leaf:
              extraSANs:
                b: [b.example]
        """
    private static let flow = "metadata: {name: main}\nspec: {hosts: {a: x, c: z, b: y}, server: {}, hooks: {afterStep: [a]}}"
    private static let json = """
        {
          "metadata": {"name": "main"},
          "spec": {
            "hooks": {"afterStep": ["a"]},
            "hosts": {
              "a": "x",
              "c": "z",
              "b": {"address": "y"}
            }
          }
        }
        """
    private static let uid = "00000000000000000000000000001e10"

    @Test(arguments: [block, block + "\n", block.replacing("\n", with: "\r\n"), "\u{feff}" + block, flow, json])
    func `every edit works in every style`(_ text: String) throws {
        let original = try InventoryDocument(parsing: text)
        let labelled = try original.withUID(Self.uid).withGeneration(4).withGeneration(5).withoutLocalSettings
        #expect(labelled.inventory.digest == original.inventory.digest && labelled.inventory.hooks.isEmpty)
        let edited = try labelled.withEngine("etcd").withVoters(["c"]).withoutHost("b")
        #expect(edited.inventory.uid == Self.uid && edited.inventory.generation == 5 && edited.inventory.engine.binary != nil)
        #expect(edited.inventory.hosts.map(\.role) == [.spare, .voter] && edited.inventory.extraNames.isEmpty)
        #expect(edited.text.count { $0 == "#" } == text.count { $0 == "#" })
        #expect(edited.text.contains("\n") == text.contains("\n"))
        if text == Self.json { _ = try JSONValue(parsing: edited.text) }
    }

    @Test func `an edit changes only its own text`() throws {
        let document = try InventoryDocument(parsing: Self.flow)
        #expect(try document.withoutHost("b").text == Self.flow.replacing(", b: y", with: ""))
        #expect(try document.withoutHost("a").text == Self.flow.replacing("a: x, ", with: ""))
        #expect(try document.withVoters(["a", "b"]).text == Self.flow.replacing("c: z", with: "c: {address: z, role: spare}"))
        #expect(try document.withVoters(["a", "b", "c"]) == document)
    }

    @Test func `an invalid edit or one with side effects fails`() throws {
        let document = try InventoryDocument(parsing: threeHosts)
        #expect(throws: InventoryDocument.Failure.self) { try document.withVoters([]) }
        #expect(throws: InventoryDocument.Failure.self) { try document.withVoters(["kv1", "kv9"]) }
        #expect(throws: InventoryDocument.Failure.self) { try document.withUID("x\nspec: {}") }
        let anchored = try InventoryDocument(parsing: "metadata: {name: m}\nspec: {server: {engine: &e etcd}, hosts: {a: *e}}")
        #expect(throws: InventoryDocument.Failure.self) { try anchored.withEngine("covey") }
    }

    @Test(arguments: [
        ("storage: {dataDir: VALUE}", "/a"), ("storage: {walDir: VALUE}", "/a"), ("server: {binary: VALUE}", "/a"),
        ("server: {version: VALUE}", "1"), ("network: {listen: VALUE}", "0::1"), ("log: {level: VALUE}", "info"),
        ("backup: {targets: {a: VALUE}}", "/a"), ("backup: {targets: {a: {url: 's3://abc', endpoint: VALUE}}}", "https://a"),
        ("  kv4: VALUE", "a"), ("  kv4: {address: a, zone: VALUE}", "a"), ("  kv4: {address: a, unit: VALUE}", "a.service"),
    ])
    func `hostile values are rejected`(_ template: String, _ valid: String) throws {
        func text(_ value: String) -> String { threeHosts(template.replacing("VALUE", with: QuotedScalar.text(value))) }
        _ = try inventory(text(valid))
        let suffixes = ["\nExecStart=/x", " b", "\t", "\u{0}", "\u{7f}", "\u{85}", "\u{2028}", "%h", "$X", "'", "\"", "\\", "`", ";", "*"]
        for value in suffixes.map({ valid + $0 }) + ["-" + valid, valid + "/../b", valid + "/../\u{345}"] {
            #expect(throws: InventoryDocument.Failure.self, "\(QuotedScalar.text(value))") { try inventory(text(value)) }
        }
    }

    @Test(arguments: ["sftp://-oProxyCommand=x/a", "sftp://a;b/a", "sftp://a|b@host/a"])
    func `an ssh destination cannot carry options or commands`(_ url: String) {
        #expect(throws: InventoryDocument.Failure.self) { try inventory(threeHosts("backup: {targets: {a: '\(url)'}}")) }
    }

    @Test(arguments: [
        (String(repeating: "[", count: 60_000), "nested too deeply"), (String(repeating: "#", count: 70_000), "larger than 64 KiB"),
        ("a: &a \(String(repeating: "x", count: 30_000))\nb: [\(String(repeating: "*a,", count: 10_000))]", "too large"),
    ])
    func `documents that are expensive to parse are rejected early`(_ text: String, _ reason: String) {
        #expect { try InventoryDocument(parsing: text) } throws: { "\($0)".contains(reason) }
    }
}
