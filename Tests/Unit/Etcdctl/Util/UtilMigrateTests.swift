// migrate on directories of real members takes the same steps with the same output as etcdutl, and changes nothing else.

import Primitives
import TestSupport
import Testing

@Suite struct `Util: storage versions` {
    private let workshop = ToolSandbox()

    private func migrate(_ target: String, _ more: String...) -> ToolSandbox.Run {
        workshop.called("etcdutl", ["migrate", "--data-dir", "old", "--target-version", target] + more)
    }

    private func version() -> String {
        workshop.called("etcdutl", ["--compatibility-version=3.6", "snapshot", "status", "old/member/snap/db"]).output
            .split(separator: ",", omittingEmptySubsequences: false).last.map { $0.filter { !$0.isWhitespace } } ?? ""
    }

    @Test func `can be raised and lowered step by step`() {
        workshop.unpack("3.6.14", as: "old")
        #expect(version() == "3.6.0")
        #expect(migrate("3.6").errors.contains("storage version up-to-date\t{\"storage-version\": \"3.6\"}"))
        for (target, stored) in [("3.5", ""), ("3.7", "3.7.0"), ("3.6", "3.6.0"), ("3.5", "")] {
            let run = migrate(target)
            #expect(run.status == 0, "\(target): \(run.errors)")
            #expect(run.errors.contains("updated storage version\t{\"new-storage-version\": \"\(target).0\"}"))
            #expect(version() == stored)
        }
        #expect(workshop.util("hashkv", "old").output == "423053886, 12, 6\n")
        #expect(workshop.util("verify", "old").status == 0)
    }

    @Test(
        arguments: [
            (["3"], 128, "wrong target version format, expected \"X.Y\", got \"3\""),
            (["3.4"], 128, "target version \"3.4\" not supported. Minimal \"3.5\""),
            (["x.y"], 128, "failed to parse target version: strconv.ParseInt: parsing \"x\": invalid syntax"),
            (["3.8"], 1, "cannot create migration plan: version \"3.8.0\" is not supported"),
            (["3.7", "--compatibility-version=3.6"], 1, "cannot create migration plan: version \"3.7.0\" is not supported"),
        ] as [([String], Int32, String)])
    func `invalid versions are refused with etcdutl's messages`(words: [String], status: Int32, error: String) {
        workshop.unpack("3.6.14", as: "old")
        let before = workshop.fingerprint("old")
        let run = workshop.called("etcdutl", ["migrate", "--data-dir", "old", "--target-version"] + words)
        #expect(run.status == status)
        #expect(run.errors.contains("Error: \(error)\n"), "\(run.errors)")
        #expect(workshop.fingerprint("old") == before)
    }

    @Test func `cannot be lowered below what the log needs without --force`() {
        workshop.unpack("3.6.14-all-kinds", as: "old")
        let refused = migrate("3.5")
        #expect(refused.status == 1)
        #expect(refused.errors.contains("cannot downgrade storage, WAL contains newer entries"), "\(refused.errors)")
        let forced = migrate("3.5", "--force")
        #expect(forced.status == 0)
        #expect(forced.errors.contains("warn\tforcefully cleared storage version"), "\(forced.errors)")
        #expect(version() == "")
        #expect(migrate("3.9", "--force").errors.contains("warn\tforcefully set storage version"))
        #expect(version() == "3.9.0")
        #expect(migrate("3.6").errors.contains("version \"3.9.0\" is not supported"))
    }
}
