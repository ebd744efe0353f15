import AgentProtocol
import Crypto
import IO
import Inventory
import InventorySupport
import Linux
import Operations
import Protobuf
import TestSupport
import Testing

/// The files on the operator's machine.
@Suite struct StateDirectoryTests {
    private let base = temporaryDirectory("state")
    private let first = String(repeating: "a", count: 32)
    private let second = String(repeating: "b", count: 32)

    private func directory(_ uid: String?) throws -> StateDirectory { try StateDirectory(base, cluster: "main", uid: uid) }

    @Test func `clusters with the same name get separate directories`() throws {
        #expect(try directory(first).uid == nil)
        try directory(first).create()
        try directory(second).create()
        #expect(try directory(first).root == base + "/main" && directory(second).root == base + "/main-bbbbbbbb")
        #expect(try directory(nil).uid == first && directory(second).uid == second)
        try FileSystem.removeTree(base + "/main")
        #expect(try directory(second).root == base + "/main-bbbbbbbb")
    }

    @Test func `a pinned UID is never overwritten, and a damaged one is an error`() throws {
        let late = try directory(second)
        try directory(first).create()
        #expect(throws: PKIError.self) { try late.create() }
        try FileSystem.write([], to: base + "/main/uid", mode: 0o644)
        #expect(throws: PKIError.self) { try directory(first) }
    }

    @Test func `an index drops a torn last line, and reports any other damage`() throws {
        let index = IssuedCertificateIndex(base + "/issued")
        func entry(_ serial: String) -> AgentPB.IssuedCertificate { .init(ca: "peer", serial: serial, owner: "kv1", notAfter: 100) }
        try index.add([entry("01")], now: 0)
        try FileSystem.write(FileSystem.read(index.path) + Array("{\"ca\":".utf8), to: index.path, mode: 0o600)
        #expect(try index.all(now: 0) == [entry("01")])
        try index.add([entry("02")], now: 0)
        #expect(try index.all(now: 0) == [entry("01"), entry("02")] && index.all(now: 100).isEmpty)
        try FileSystem.write(Array("damaged\n".utf8) + FileSystem.read(index.path), to: index.path, mode: 0o600)
        #expect(throws: PKIError.self) { try index.all(now: 0) }
    }

    @Test func `a damaged known record is an error`() throws {
        let directory = try directory(first)
        let files = OperatorFiles(inventoryPath: "", directory: directory)
        #expect(try files.knownRecord() == nil)
        try directory.create()
        for bytes: [UInt8] in [[], [0xff]] {
            try FileSystem.write(bytes, to: directory.record, mode: 0o600)
            #expect(throws: OperationError.self) { try files.knownRecord() }
        }
    }

    @Test func `replacing the inventory keeps its mode and its link, and refuses if it was edited`() throws {
        let old = try InventoryDocument(parsing: threeHosts)
        let new = try old.withGeneration(2)
        try FileSystem.write(Array(old.text.utf8), to: base + "/real.yaml", mode: 0o640)
        try FileSystem.makeSymbolicLink(base + "/cluster.yaml", to: "real.yaml")
        let files = OperatorFiles(inventoryPath: base + "/cluster.yaml", directory: try directory(first))
        try files.replaceInventory(old, with: new)
        let file = try FileSystem.readWithMode(base + "/real.yaml")
        #expect(file.bytes == Array(new.text.utf8) && file.mode & 0o777 == 0o640)
        #expect(throws: OperationError.self) { try files.replaceInventory(old, with: old.withGeneration(3)) }
    }
}
