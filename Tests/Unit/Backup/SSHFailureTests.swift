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

    /// One byte waits for its response. A megabyte does not fit into the pipe.
    @Test(arguments: [1, 1 << 20])
    func `a server that hangs counts as a lost connection`(bytes: Int) {
        #expect(throws: SFTPFailure.lost("the SFTP server has not responded for 1 s")) {
            let session = try SFTPSession(["sh", "-c", #"printf '\0\0\0\5\2\0\0\0\3'; exec sleep 600"#], timeoutSeconds: 1)
            try session.write([0], at: 0, [UInt8](repeating: 0, count: bytes))
        }
    }
}
