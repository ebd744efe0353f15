// Enrollment with a one-time token: what a token allows. test_operations_trust.py tests the exchange itself.

import Crypto
import Inventory
import Linux
import TestSupport
import Testing

@testable import Agent
@testable import CoveyCLI
@testable import Host
@testable import IO
@testable import Operations
@testable import Rules

@Suite struct EnrollmentTests {
    private func withTokens(_ body: (EnrollmentTokens) throws -> Void) throws {
        let base = temporaryDirectory("tokens")
        defer { _ = Subprocess.run("/bin/rm", ["-rf", base]) }
        try body(EnrollmentTokens(StateDirectory(base, cluster: "main", uid: nil)))
    }

    private func refusal(_ tokens: EnrollmentTokens, _ token: String, _ host: String, now: Int64) -> EnrollmentTokens.Refusal? {
        do throws(EnrollmentTokens.Refusal) {
            try tokens.redeem(token, for: host, now: now)
            return nil
        } catch { return error }
    }

    @Test func `a token is valid once, for one host, until it expires`() throws {
        try withTokens { tokens in
            let token = try tokens.create(for: "kv1", lifetimeSeconds: 900, now: 1000)
            #expect(refusal(tokens, token, "kv2", now: 1100) == .otherHost(asked: "kv2", meant: "kv1"))
            #expect(refusal(tokens, token, "kv1", now: 1900) == .expired(secondsAgo: 0))
            #expect(refusal(tokens, token, "kv1", now: 1899) == nil, "a refusal does not consume the token")
            #expect(refusal(tokens, token, "kv1", now: 1899) == .used)
            #expect(refusal(tokens, token, "kv2", now: 1899) == .used)
        }
    }

    @Test func `an invalid token reveals nothing about valid ones and cannot escape the token directory`() throws {
        try withTokens { tokens in
            let token = try tokens.create(for: "kv1", lifetimeSeconds: 900, now: 1000)
            let id = String(token.prefix(8))
            let wrong = [
                "", ".", "a.b", id, id + ".", id + "." + String(repeating: "0", count: 32), "../../etc." + token.suffix(32),
                "00000000." + token.suffix(32), token.uppercased() + "x", token + "0",
            ]
            for word in wrong { #expect(refusal(tokens, word, "kv1", now: 1000) == .notValid, "\(word)") }
            #expect(refusal(tokens, token, "kv1", now: 1000) == nil)
        }
    }

    @Test func `only a hash of the secret is stored`() throws {
        try withTokens { tokens in
            let token = try tokens.create(for: "kv1", lifetimeSeconds: 900, now: 1000)
            let path = "\(tokens.directory)/\(token.prefix(8)).json"
            let text = String(decoding: try FileSystem.read(path), as: UTF8.self)
            #expect(!text.contains(token.suffix(32)) && text.contains("kv1"))
            #expect(try FileSystem.readWithMode(path).mode & 0o777 == 0o600)
            tokens.removeExpired(now: 1900)
            #expect(try FileSystem.exists(path))
            tokens.removeExpired(now: 1900 + 86_401)
            #expect(try !FileSystem.exists(path))
        }
    }
}
