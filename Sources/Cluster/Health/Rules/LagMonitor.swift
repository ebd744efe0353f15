// Tracks which voters lagged recently. Each agent polls regularly, and a command queries all agents. The CAUGHTUP check refuses changes
// while a member has only just caught up, because it may fall behind again.

import AgentProtocol
import Protobuf

package struct LagMonitor: Sendable {
    /// Members must have been caught up for this many seconds. Agents poll more often, independently of each other.
    package static let settleSeconds: Int64 = 10

    /// Every voter that lagged recently, not only the worst one, because a change may remove that one and must still check the others.
    private var behind: [String: (lag: UInt64, at: UInt64)] = [:]

    package init() {}

    /// `lags`: how many entries each reachable voter is behind.
    package mutating func record(_ lags: [String: UInt64], at: UInt64) {
        behind = behind.filter { Self.seconds(from: $0.value.at, to: at) < Self.settleSeconds }
        for (name, lag) in lags where lag > MemberView.lagMax { behind[name] = (lag, at) }
    }

    /// The members that have not been caught up for long enough.
    package func report(at now: UInt64) -> [AgentPB.LaggingVoter] {
        behind.sorted { $0.key < $1.key }
            .map { AgentPB.LaggingVoter(name: $0.key, lag: $0.value.lag, seconds: Self.seconds(from: $0.value.at, to: now)) }
            .filter { $0.seconds < Self.settleSeconds }
    }

    /// Merges all agents' reports of recently lagging members, limited to `names`. The most recent comes first.
    package static func laggingVoters(of agents: [AgentPB.ObserveResponse], among names: Set<String>) -> [AgentPB.LaggingVoter] {
        // Clamp negative ages, which would lie in the future.
        agents.flatMap(\.laggingVoters)
            .map { AgentPB.LaggingVoter(name: $0.name, lag: $0.lag, seconds: max(0, $0.seconds)) }
            .filter { names.contains($0.name) }
            .sorted { ($0.seconds, $0.name) < ($1.seconds, $1.name) }
    }

    private static func seconds(from then: UInt64, to now: UInt64) -> Int64 { Int64(clamping: (now &- then) / 1_000_000_000) }
}
