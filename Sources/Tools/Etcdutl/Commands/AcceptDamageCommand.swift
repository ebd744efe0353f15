// accept-damage: the last resort for a member whose damaged revisions exist nowhere else. It lists the affected keys, and with
// --confirm declares their present bytes correct. See docs/adr/0019-record-checksums.md.

import CLI
import EtcdToolSupport
import LMDB
import Linux
import MVCC
import Primitives
import StateMachine
import Telemetry
import WAL

enum AcceptDamageCommand {
    private static let restoreAdvice = "If no other member can repair it, \(CoveyDataDirectory.restoreAdvice)."

    static func run(_ invocation: UtilInvocation) throws(ToolError) {
        let path = try invocation.singleArgument("accept-damage requires exactly one argument: a data directory")
        let (directory, console) = (try CoveyDataDirectory(unexamined: path, wal: invocation.path("wal-dir")), invocation.console)
        let store = directory.data.store
        let findings = StoreVerifier.run(store)
        guard !findings.isGood else {
            return console.line(
                "\(store): no damage found" + (findings.hasChecksums ? "" : " in its structure; its records have no checksums"))
        }
        if let reason = findings.unacceptable {
            throw ToolError(.error, "\(store) has damage that cannot be accepted: \(reason)", advice: restoreAdvice)
        }
        for line in try describe(findings.revisions.flatMap(\.keys), directory) { console.line(line) }
        console.line(
            "warning: the damage may be in a key's name. Then the name above is wrong, and the real key may show an older value, "
                + "be missing, or reappear after its deletion. A value that can no longer be decompressed becomes zeros.")
        guard invocation.values.bool("confirm") else {
            throw ToolError(
                .error, "nothing was changed",
                advice: "If another member has intact data, start it instead: this member then repairs itself. Otherwise repeat the "
                    + "command with --confirm, on one member only. Clients will read the damaged bytes until the keys are written again.")
        }
        do throws(StoreError) { try RevisionRepair.accept(findings.revisions, in: store) } catch { throw ToolError(.error, "\(error)") }
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.remove(directory.data.damageFile) }
        console.line("\(store): the damage is accepted. Start the member, then write or delete these keys.")
    }

    /// Returns one line for each damaged revision. Throws unless a server could start on the store despite the damage.
    private static func describe(_ revisions: [Bytes], _ directory: CoveyDataDirectory) throws(ToolError) -> [String] {
        let store = try directory.store()
        let view = store.view()
        var (lines, check) = ([String](), StoreRecordValidator())
        for revision in revisions {
            var problem: String? = "revision \(Hexadecimal.encode(revision)) cannot be found"
            view.scan(.key, from: revision, to: revision + [0]) { key, value in
                problem = check.problem(.key, key, value)
                if let number = RevisionKey.decode(key)?.revision, let pair = StoredKeyValue(value) {
                    lines.append(
                        "revision \(number) is damaged: key \(AccessLogKeyEscaping.text(Bytes(value.extracting(pair.key))))")
                }
                return false
            }
            if let problem {
                throw ToolError(.error, "\(store.path) has damage that cannot be accepted: \(problem)", advice: restoreAdvice)
            }
        }
        try LogReplay.machine(store, try directory.log().identity).kv.releaseView()
        return lines
    }
}
