// Asks an agent to describe its host, and compares the host's clock with ours.

import AgentAPI
import Inventory
import Linux
import Planner
import Protobuf

extension Fleet {
    private static let acceptableRoundTrip: Int64 = 100_000_000

    private static let attempts = 5

    /// The host reads its clock somewhere between question and answer, which can be far apart on a busy host. So the shortest of a
    /// few calls is used.
    package func describe(_ name: String) async throws(OperationError) -> (facts: AgentPB.DescribeResponse, clock: HostClockReading) {
        let (facts, first, firstTook) = try await query(name, inventory.installedBinary ?? "")
        var (offset, shortest) = (first, firstTook)
        for _ in 1..<Self.attempts where shortest > Self.acceptableRoundTrip {
            let (_, again, took) = try await query(name, "")
            if took < shortest { (offset, shortest) = (again, took) }
        }
        return (facts, HostClockReading(offset: offset, uncertainty: shortest / 2))
    }

    private func query(_ name: String, _ binary: String) async throws(OperationError)
        -> (facts: AgentPB.DescribeResponse, offset: Int64, took: Int64)
    {
        let before = Int64(Clock.wall())
        let facts: AgentPB.DescribeResponse = try await agents.call(
            name, RPC.Agent.describe, AgentPB.DescribeRequest(binary: binary))
        let after = Int64(Clock.wall())
        return (facts, facts.wallClock - (before + after) / 2, after - before)
    }
}
