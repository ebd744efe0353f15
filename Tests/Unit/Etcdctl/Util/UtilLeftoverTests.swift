// The remaining data of one member after a disaster: inspecting it, and starting a new cluster from it.

import Formats
import JSON
import Primitives
import Protobuf
import TestSupport
import Testing

private let segment = "member/wal/0000000000000000-0000000000000000.wal"

@Suite struct `Util: the data of a surviving member` {
    private let workshop = ToolSandbox()

    private func inspected(_ directory: String) throws -> JSONValue {
        let run = workshop.util("inspect", directory, "-w", "json")
        #expect(run.status == 0, "\(run.errors)")
        return try JSONValue(parsing: run.output)
    }

    /// Appends one entry that the store lacks, as a leader's last write before a crash would.
    private func append(_ key: String, to directory: String, after: (term: UInt64, index: UInt64)) throws {
        let file = directory + "/" + segment
        var bytes = workshop.read(file)
        var replay = WALReplay(from: WALSnapshotRecord())
        try replay.read(bytes, file: file, isLast: true)
        var encoder = WALEncoder(continuing: try #require(replay.checksum))
        let request = InternalRaftRequest(
            kind: .put(PutRequest(key: Bytes(key.utf8), value: Bytes("last".utf8))), header: RequestHeader(id: 4711))
        var record: Bytes = []
        encoder.append(WALEntry(term: after.term, index: after.index + 1, data: request.encoded()), to: &record)
        bytes.replaceSubrange(replay.validEnd..<min(bytes.count, replay.validEnd + record.count), with: record)
        workshop.write(file, bytes)
    }

    @Test(arguments: ["3.7.1", "3.6.14", "3.5.1", "3.4.23"])
    func `inspect reports the same for a member in etcd's and in Covey's format`(version: String) throws {
        workshop.unpack(version, as: "old")
        #expect(workshop.util("import", "old", "--data-dir", "ours").status == 0)
        let before = workshop.fingerprint("old")
        let (theirs, ours) = (try inspected("old"), try inspected("ours"))
        #expect(workshop.fingerprint("old") == before)
        for name in ["member", "cluster", "term", "commit", "lastTerm", "lastIndex", "applied", "revision", "members"] {
            #expect(theirs[name] != nil && theirs[name] == ours[name], "\(name)")
        }
        #expect(theirs["member"]?.string == "b71f75320dc06a6c" && theirs["revision"]?.int64 == 12)
        #expect(theirs["engine"]?.string == "etcd" && ours["engine"]?.string == "covey")
        #expect(workshop.util("inspect", "ours").output.contains("revision 12, last written 20"))
    }

    @Test func `inspect reports data that is behind the ack watermark`() throws {
        workshop.unpack("3.5.1", as: "old")
        let last = try inspected("old")
        let (term, index) = (last["lastTerm"]!.uint64!, last["lastIndex"]!.uint64!)
        func watermark(_ index: UInt64) -> String {
            let line =
                "1c45a069f3a1d796 b71f75320dc06a6c \(String(term, radix: 16)) 0 \(String(index, radix: 16)) \(String(term, radix: 16))\n"
            var crc = CRC32C()
            crc.update(Bytes(line.utf8).rawSpan)
            return line + "crc \(String(crc.value, radix: 16))\n"
        }
        workshop.write("kept", Bytes(watermark(index).utf8))
        workshop.write("broken", Bytes(watermark(index + 3).utf8))
        #expect(!workshop.util("inspect", "old", "--ack-watermark-file", "kept").output.contains("does not vote"))
        let printed = workshop.util("inspect", "old", "--ack-watermark-file", "broken").output
        #expect(printed.contains("had acknowledged entry \(index + 3) of term \(term), which is not in this log"))
        #expect(printed.contains("is fenced and does not vote"))
    }

    @Test(arguments: [true, false])
    func `a new cluster begins with everything that was in the log`(isOurs: Bool) throws {
        workshop.unpack("3.5.1", as: "old")
        if isOurs { #expect(workshop.util("import", "old", "--data-dir", "left").status == 0) } else { workshop.shell("mv old left") }
        let last = try inspected("left")
        try append("unsettled", to: "left", after: (last["lastTerm"]!.uint64!, last["lastIndex"]!.uint64!))
        let before = workshop.fingerprint("left/member/wal")
        let cluster = [
            "--name", "h1", "--initial-cluster", "h1=https://10.0.0.1:2380", "--initial-advertise-peer-urls", "https://10.0.0.1:2380",
            "--initial-cluster-token", "main-2",
        ]
        let run = workshop.run(ExternalTools.covey, ["util", "snapshot", "restore", "left", "--data-dir", "new"] + cluster)
        #expect(run.status == 0, "\(run.errors)")
        #expect(run.errors.contains("\"entries-applied\": 1"), "\(run.errors)")
        #expect(workshop.fingerprint("left/member/wal") == before)
        let new = try inspected("new")
        #expect(new["revision"]?.int64 == 13 && new["lastIndex"]?.int64 == 1 && new["cluster"] != last["cluster"])
        #expect(new["members"]?.array?.count == 1 && new["members"]?.array?[0]["name"]?.string == "h1")
        let verified = workshop.util("verify", "new")
        #expect(verified.output.contains("revision 13, 6 keys, 1 members"), "\(verified.output)\(verified.errors)")
        let jump = ["--bump-revision", "1000", "--mark-compacted"]
        #expect(
            workshop.run(ExternalTools.covey, ["util", "snapshot", "restore", "left", "--data-dir", "far"] + cluster + jump).status == 0)
        #expect(workshop.util("verify", "far").output.contains("revision 1013, 6 keys, 1 members"))
        #expect(workshop.util("hashkv", "far", "--rev", "13").errors == "Error: mvcc: required revision has been compacted\n")
    }

    @Test func `an unusable source is refused and leaves no files behind`() {
        workshop.unpack("3.5.1", as: "old")
        #expect(workshop.called("etcdutl", ["snapshot", "restore", "old", "--data-dir", "new"]).errors.contains("is a directory"))
        #expect(workshop.util("import", "old", "--data-dir", "ours").status == 0)
        let busy = workshop.shell(
            "exec 9>ours/member/lock && flock -x 9 && \(ExternalTools.covey) util snapshot restore ours --data-dir new 2>&1; echo status $?"
        )
        #expect(busy.contains("is using \"ours/member/lock\"") && busy.hasSuffix("status 1\n"))
        workshop.shell("rm ours/member/store/data.mdb")
        #expect(workshop.util("snapshot", "restore", "ours", "--data-dir", "new").errors.contains("does not exist"))
        #expect(workshop.util("inspect", ".").errors.contains("is not a data directory"))
        #expect(!workshop.exists("new") && !workshop.exists("new.part"))
    }
}
