// A complete member in a directory of its own, without a network.

import Linux
import Primitives
import ReplicaCore
import StateMachine
import TestSupport
import Testing

@testable import Replica

@Suite struct HaltTests {
    private struct NoHashes: PasswordHasher {
        func hash(_ password: Bytes) -> Bytes? { nil }
        func matches(_ password: Bytes, hash: Bytes) -> Bool { false }
    }

    /// Starts the member, proposes `data` without validation, and returns why the member stopped.
    private func run(_ directory: String, proposing data: Bytes?) throws -> (reason: String, needsHelp: Bool, applied: LogIndex) {
        let loop = try EventLoop()
        let boot = try LockedDataDirectory(directory + "/data", wal: nil)
        if boot.isNew {
            try boot.create(
                BootstrapClusterConfiguration(token: "t", members: [(name: "m", peerURLs: ["http://127.0.0.1:1"])], ownName: "m"))
        }
        let member = try MemberBoot.open(
            boot, settings: ReplicaServer.Settings(), parts: StateMachineDependencies(hasher: NoHashes(), signer: nil) { _ in }, loop: loop)
        var reason = ""
        member.onHalt = {
            reason = $0
            loop.stop()
        }
        member.start(nil)
        if let data { member.core.proposals.add(ProposalQueue.Proposal(data: data, started: loop.now)) }
        // It may have met the entry before the loop runs at all.
        if reason.isEmpty {
            loop.schedule(after: 60_000_000_000) { loop.stop() }
            loop.run()
        }
        member.onHalt = { _ in }
        return (reason, member.needsOperator, member.state.appliedIndex)
    }

    @Test func `an entry that cannot be applied is met again at every start`() throws {
        let directory = temporaryDirectory("halt")
        defer { _ = Subprocess.run("/bin/rm", ["-rf", directory]) }
        let first = try run(directory, proposing: [0xff])
        #expect(first.needsHelp)
        #expect(first.reason.contains("committed entry \(first.applied + 1)"), "\(first.reason)")
        #expect(first.reason.contains("newer release"), "\(first.reason)")
        for _ in 0..<2 {
            let again = try run(directory, proposing: nil)
            #expect(again == first)
        }
    }
}
