// What is known about one member at one moment.

import AgentProtocol

package struct MemberView: Sendable, Equatable {
    package enum Health: Sendable, Equatable {
        case healthy
        /// The member responds, but does not serve.
        case unhealthy(String)
        /// The member is known not to run.
        case down(String)
        /// There is no report. The member may well be serving.
        case unknown(String)

        package var text: String {
            switch self {
            case .healthy: "healthy"
            case .unhealthy(let reason): "unhealthy: \(reason)"
            case .down(let reason): "down: \(reason)"
            case .unknown(let reason): "unknown: \(reason)"
            }
        }
    }

    package struct Facts: Sendable, Equatable {
        package var memberID: UInt64
        package var clusterID: UInt64
        package var leaderID: UInt64
        package var version: String
        package var term: UInt64
        package var raftIndex: UInt64
        package var appliedIndex: UInt64
        package var revision: Int64
        package var storeBytes: Int64
        package var storeBytesInUse: Int64
        package var isLearner: Bool
        package var errors: [String]

        package var isLeader: Bool { leaderID != 0 && leaderID == memberID }
    }

    package static func loginAdvice(_ cluster: String) -> String {
        "Write USER:PASSWORD of a user with the role root to /etc/covey/backup/\(cluster).login on each host (owner covey, mode 0600; "
            + "create the directory). If an attacker has changed every such password, restore other data"
    }

    /// The member runs, but has refused the probe's certificate or login.
    var isRejected: Bool { rejection != .notRejected }
    /// It accepts connections, but does not even report its status.
    var isSilent: Bool { isReachable && facts == nil && !isRejected }
    package var isLoginRefused: Bool { isUnknown && rejection == .login }
    /// A learner accepts no login, so without client certificates it may not even report its status.
    package var isLearnerWithoutLogin: Bool { facts == nil && rejection == .learner }

    private var rejection = AgentPB.MemberReport.Rejection.notRejected
    package var health: Health
    /// Nil if the member did not report its status.
    package var facts: Facts?
    // These are nil if unknown, or if the probe was not detailed.
    package var members: [AgentPB.ListedMember]?
    package var peers: Set<UInt64>?
    package var alarms: [String]?
    package var isAuthenticationEnabled = false
    package var isAuthenticationUnknown = false
    package var clients: AgentPB.SeenClients?
    package var access: AgentPB.Access?
    package var isAccessPending = false

    /// The lag, in entries, above which a member counts as behind. It exceeds the skew between two status responses, and is small enough to
    /// catch up immediately.
    package static let lagMax: UInt64 = 250

    package init(health: Health, facts: Facts? = nil) { (self.health, self.facts) = (health, facts) }

    package init(_ report: AgentPB.MemberReport) {
        let reason = report.reason.reported
        switch report.state {
        case .healthy where report.memberId != 0: health = .healthy
        case .unhealthy: health = .unhealthy(reason)
        case .down: health = .down(reason)
        default: health = .unknown(reason)
        }
        rejection = report.rejection
        guard report.memberId != 0 else { return }
        facts = Facts(
            memberID: report.memberId, clusterID: report.clusterId, leaderID: report.leaderId, version: report.version.reported,
            term: report.term.bounded, raftIndex: report.raftIndex.bounded, appliedIndex: report.appliedIndex.bounded,
            revision: max(0, min(report.revision, 1 << 62)), storeBytes: report.storeBytes.bounded,
            storeBytesInUse: report.storeBytesInUse.bounded,
            isLearner: report.isLearner, errors: report.errors.map(\.reported))
        members = report.members.isEmpty ? nil : report.members.sorted { $0.id < $1.id }
        peers = report.knowsPeers ? Set(report.peers) : nil
        alarms = report.knowsAlarms ? report.alarms.map(\.reported) : nil
        isAuthenticationEnabled = report.isAuthenticationEnabled
        isAuthenticationUnknown = report.isAuthenticationUnknown
        clients = report.clients?.sanitized
        access = report.access
        isAccessPending = report.isAccessPending
    }

    package var mayUseAuthentication: Bool { isAuthenticationEnabled || isAuthenticationUnknown }

    package var runsEtcd34: Bool { facts?.version.hasPrefix("3.4.") == true }

    package var hasNoSpaceAlarm: Bool { facts?.errors.contains { $0.contains("alarm:NOSPACE") } == true }

    package var isHealthy: Bool { health == .healthy }

    package var isReachable: Bool {
        switch health {
        case .healthy, .unhealthy: true
        case .down, .unknown: false
        }
    }

    package var isUnknown: Bool { if case .unknown = health { true } else { false } }
}

extension [String: MemberView] {
    /// The log length to measure lag against. With three or more reports it is the second longest, which no single host can inflate.
    package var longestLog: UInt64 {
        let lengths = values.compactMap { $0.facts?.raftIndex }.sorted(by: >)
        return lengths.count > 2 ? lengths[1] : lengths.first ?? 0
    }

    /// How many entries this member has not applied; nil if it did not report its status.
    package func lag(of name: String) -> UInt64? {
        self[name]?.facts.map { longestLog - Swift.min(longestLog, $0.appliedIndex) }
    }
}

extension Collection<MemberView> {
    /// Whether a healthy member says that authentication is off, or none of them says that it is on.
    package var mayLackAuthentication: Bool {
        let healthy = filter(\.isHealthy)
        return healthy.contains { !$0.mayUseAuthentication } || !healthy.isEmpty && !healthy.contains(where: \.isAuthenticationEnabled)
    }
}
