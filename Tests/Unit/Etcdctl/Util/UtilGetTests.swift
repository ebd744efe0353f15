// Keys read from a snapshot file are those that a server would have returned.

import JSON
import Primitives
import TestSupport
import Testing

@Suite struct `Util: reading keys from a snapshot` {
    private let workshop = ToolSandbox()

    @Test(arguments: ["store-3.5.1.snapshot", "store-3.4.23.snapshot"])
    func `the latest revision of each key is returned`(snapshot: String) throws {
        workshop.place(snapshot, as: "s.db")
        let all = try JSONValue(parsing: workshop.util("get", "s.db", "", "--prefix", "-w", "json").output)
        let keys = all["kvs"]?.array ?? []
        // The same count as in `verify`, which excludes deleted keys.
        #expect(keys.count == 5 && all["count"]?.int64 == 5 && all["revision"]?.int64 == 12)
        let first = try #require(keys.first?["key"]?.string.flatMap { Base64.decode($0.utf8) })
        let name = String(decoding: first, as: UTF8.self)
        let value = try #require(keys.first?["value"]?.string.flatMap { Base64.decode($0.utf8) })
        #expect(workshop.util("get", "s.db", name).output == "\(name)\n\(String(decoding: value, as: UTF8.self))\n")
        #expect(workshop.util("get", "s.db", name + "?").output.isEmpty)
        #expect(workshop.util("get", "s.db").status != 0)
    }

    @Test func `restore --for-etcd matches the result of etcdutl`() {
        workshop.place("store-3.5.1.snapshot", as: "s.db")
        let run = workshop.util("snapshot", "restore", "s.db", "--data-dir", "theirs", "--for-etcd")
        #expect(run.status == 0, "\(run.errors)")
        #expect(workshop.exists("theirs/member/snap/db") && !workshop.exists("theirs.ours") && !workshop.exists("theirs/member/covey.json"))
        #expect(workshop.util("hashkv", "theirs").output == "423053886, 12, 6\n")
        #expect(workshop.util("inspect", "theirs").output.contains("written by etcd"))
    }
}
