// `ssh` always ends with the same exit code. Its last words decide whether to try again, and what a person is told to do.

import Testing

@testable import BackupTargets

@Suite struct SSHFailureTests {
    @Test(arguments: [
        ("Host key verification failed.", "strange, new"),
        (
            "Host key for [cellar]:2222 has changed and you have requested strict checking.\nHost key verification failed.",
            "strange, changed"
        ),
        ("covey@cellar: Permission denied (publickey).", "refused"),
        ("ssh: connect to host cellar port 22: Connection refused", "lost"),
    ])
    func `the last words of ssh tell what went wrong`(words: String, meaning: String) throws {
        let failure = #expect(throws: SFTPFailure.self) {
            _ = try SFTPSession(["sh", "-c", "echo \"$0\" >&2; exit 255", words])
        }
        let found =
            switch failure {
            case .strangeHost(let isKnown, _): isKnown ? "strange, changed" : "strange, new"
            case .refusedByHost: "refused"
            case .lost: "lost"
            default: "\(failure, default: "nothing")"
            }
        #expect(found == meaning)
        #expect(failure?.mayPass == (meaning == "lost"))
    }
}
