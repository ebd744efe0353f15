// `ssh` uses one exit code for all failures. Its error output decides whether to retry, and which advice to give.

import Testing

@testable import BackupTargets

@Suite struct SSHFailureTests {
    @Test(arguments: [
        ("Host key verification failed.", "unknown host key"),
        (
            "Host key for [cellar]:2222 has changed and you have requested strict checking.\nHost key verification failed.",
            "changed host key"
        ),
        ("covey@cellar: Permission denied (publickey).", "refused"),
        ("ssh: connect to host cellar port 22: Connection refused", "lost"),
    ])
    func `failures are classified by the error output of ssh`(words: String, meaning: String) throws {
        let failure = #expect(throws: SFTPFailure.self) {
            _ = try SFTPSession(["sh", "-c", "echo \"$0\" >&2; exit 255", words])
        }
        let found =
            switch failure {
            case .hostKey(let isKnown, _): isKnown ? "changed host key" : "unknown host key"
            case .refusedByHost: "refused"
            case .lost: "lost"
            default: "\(failure, default: "nothing")"
            }
        #expect(found == meaning)
        #expect(failure?.isTransient == (meaning == "lost"))
    }
}
