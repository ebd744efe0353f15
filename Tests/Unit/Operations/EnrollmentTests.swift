// Enrollment with a one-time token: what a token allows, and both sides of the exchange over a socket.

import Crypto
import Inventory
import Linux
import TestSupport
import Testing

@testable import Agent
@testable import Certificates
@testable import CoveyCLI
@testable import Host
@testable import Operations
@testable import Planner

@Suite struct EnrollmentTests {
    private func withTokens(_ body: (EnrollmentTokens) throws -> Void) throws {
        let base = temporaryDirectory("tokens")
        defer { _ = Subprocess.run("/bin/rm", ["-rf", base]) }
        try body(EnrollmentTokens(StateDirectory(base, cluster: "main")))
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
            #expect(refusal(tokens, token, "kv1", now: 1899) == nil, "what was refused did not use it up")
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

    @Test func `hosts can join only with the printed commands`() throws {
        let fleet = try FleetTests.Fleet()
        let waiting = UpProcess(
            [
                "enroll", "--token", "n1", "n2", "--listen", "127.0.0.1:0", "-f", fleet.directory + "/cluster.yaml", "--state-dir",
                fleet.directory + "/state",
            ],
            command: [ExternalTools.covey], name: "enroll", logs: fleet.directory)
        #expect(eventually { waiting.instructions.split(separator: "\n").count == 4 }, "\(waiting.instructions) \(waiting.events)")
        let lines = waiting.instructions.split(separator: "\n").filter { $0.hasPrefix("covey agent join ") }.map { line in
            line.split(separator: " ").map(String.init)
        }
        try #require(lines.count == 2)
        func join(_ words: [String], _ host: String, _ changes: [String: String] = [:]) -> Subprocess {
            var words = Array(words.dropFirst())
            for (option, value) in changes { words[words.firstIndex(of: option)! + 1] = value }
            return Subprocess.run(
                "/bin/sh", ["-c", "exec \"$@\" 2>&1", "sh", ExternalTools.covey] + words + ["--root", "\(fleet.directory)/\(host)"])
        }
        let wrongPin = join(lines[0], "n1", ["--ca-pin": "sha256:" + String(repeating: "0", count: 64)])
        #expect(wrongPin.status == 3 && wrongPin.output.contains("the token was not sent"), "\(wrongPin.output)")
        let wrongToken = join(lines[0], "n1", ["--token": "00000000." + String(repeating: "0", count: 32)])
        #expect(wrongToken.status == 3 && wrongToken.output.contains("the token is not valid"), "\(wrongToken.output)")
        let other = join(lines[0], "n2", ["--host": "n2"])
        #expect(other.status == 3 && other.output.contains("the token is for n1, not for n2"), "\(other.output)")
        #expect(fleet.text("n1/etc/covey/agent/agent.crt").isEmpty)

        let joined = join(lines[0], "n1")
        try #require(joined.status == 0, "\(joined.output)")
        let again = join(lines[0], "n1")
        #expect(again.status == 3 && again.output.contains("has been used"), "\(again.output)")
        #expect(join(lines[1], "n2").status == 0)
        #expect(eventually { waiting.events.contains("n2  joined: agent on") }, "\(waiting.events)")
        let leaf = try Certificate.load(fleet.directory + "/n1/etc/covey/agent/agent.crt")[0]
        #expect(try leaf.commonName == "agent:n1" && leaf.belongs(to: PrivateKey.load(fleet.directory + "/n1/etc/covey/agent/agent.key")))
        fleet.start("n1")
        fleet.start("n2")
        #expect(fleet.covey("op", "ls").output.contains("no operation was recorded"))
    }
}
