// A complete member in a directory of its own, without a network.

import Linux
import Primitives
import StateMachine
import TestSupport
import Testing

@testable import Replica

@Suite struct HaltTests {
    /// Starts the member, proposes `data` without validation, and returns why the member stopped.
    private func run(_ directory: String, proposing data: Bytes?) throws -> (reason: String, needsHelp: Bool, applied: LogIndex) {
        let loop = try EventLoop()
        let member = try Replica(in: directory, loop)
        var (reason, needsOperator) = ("", false)
        member.observe { event in
            guard case .halted(let text, let isPermanent) = event else { return }
            (reason, needsOperator) = (text, isPermanent)
            loop.stop()
        }
        member.start(nil)
        if let data { member.proposals.add(.normal, .discard) { _ in data } }
        // It may have met the entry before the loop runs at all.
        if reason.isEmpty {
            loop.schedule(after: 60_000_000_000) { loop.stop() }
            loop.run()
        }
        return (reason, needsOperator, member.state.appliedIndex)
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
