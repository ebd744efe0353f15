// The stable names of findings, for the journal, metrics and scripts. Those that a host detects itself come from `HealthProblem`.

package struct FindingCode: Sendable, Hashable {
    /// How a symptom relates to others. Of those that concern a member which does not serve, the first in this order is the cause.
    enum Role: Comparable {
        /// A fault of a host, which can keep its member from serving.
        case hostFault
        /// The server is stopped, keeps crashing, or its host does not respond.
        case serverState
        /// A probe of the member has failed.
        case memberState
        /// It adds to another symptom of the same host.
        case detail
        /// The number of voters that serve.
        case availability
        case independent
    }

    package let name: String
    let role: Role

    private init(_ name: String, _ role: Role = .independent) {
        self.name = name
        self.role = role
    }

    package static func == (a: FindingCode, b: FindingCode) -> Bool { a.name == b.name }
    package func hash(into hasher: inout Hasher) { hasher.combine(name) }

    /// It identifies a finding that was published earlier, perhaps by another release, and is not used in rules.
    init(published name: String) { self.init(name) }

    init(_ problem: HealthProblem) {
        switch problem {
        case .disk, .data, .damagedData, .foreignData, .oldData, .unreadableFile, .unitOverride, .portInUse, .installation,
            .readOnlyDisk, .missingMount, .expiredCertificate, .descriptors, .closedPath:
            self.init(problem.rawValue, .hostFault)
        case .restarts: self.init(problem.rawValue, .serverState)
        case .backups, .backup, .backupTarget, .backupDamage, .backupsAreGood, .growth, .healingBlocked, .renewal, .caExpiry, .waiting:
            self.init(problem.rawValue)
        case .backupRival, .backupKey, .backupWorker, .backupOverride, .backupCredentials, .spaceExhausted, .agentIdentity, .webhook,
            .nestedMount:
            self.init(problem.rawValue)
        }
    }

    static let ofBackups = [HealthProblem.backups, .backup, .backupTarget, .backupWorker].map(FindingCode.init)
    static let ofFailingDisks: [FindingCode] = [.memberStalled, .slowDisk, .init(.readOnlyDisk), .init(.missingMount)]
    /// Applications cannot write.
    static let outages: [FindingCode] = [.noSpace, .corruption, .closed, .allPortsBlocked]

    /// The findings that follow from one with this code, and are reported under it.
    var consequences: [FindingCode] {
        switch self {
        case .noSpace: [.quota, .init(.growth), .init(.spaceExhausted)]
        case .corruption: [.quorumLost, .quorumUnknown]
        case .quota: [.init(.growth)]
        case .operation: [.closed, .bootstrap]
        case .memberRemoved: [.unrecordedMembers]
        case .slowDisk: [.memberNotServing, .memberLags, .init(.backupTarget)]
        case .memberStalled: [.slowDisk, .memberLags, .differs, .init(.backupTarget)]
        case .allPortsBlocked, .memberCutOff: [.portBlocked]
        case .init(.disk): [.lowDisk, .differs, .init(.backupTarget)]
        case .init(.readOnlyDisk): [.init(.unreadableFile), .unusableRecord, .differs, .init(.renewal)] + Self.ofBackups
        case .init(.descriptors): [.portBlocked, .memberCutOff, .memberLags, .init(.backupTarget)]
        case .agentRevoked, .init(.agentIdentity): [.agentUnreachable]
        case .clock: [.init(.renewal), .certificateExpiry, .differs] + Self.ofBackups
        case .init(.renewal): [.certificateExpiry]
        case .init(.backupCredentials): [.differs] + Self.ofBackups
        case .init(.backupOverride), .init(.backupWorker): Self.ofBackups
        case .hostRebooting: [.maintenance, .init(.backupTarget)]
        // The worker reads the changes from its own host's member.
        case _ where role <= .memberState: [.differs, .init(.backupTarget)]
        default: []
        }
    }

    // Whether applications can read and write.
    static let quorumLost = FindingCode("quorum.lost", .availability)
    static let quorumUnknown = FindingCode("quorum.unknown", .availability)
    static let leaderless = FindingCode("quorum.leaderless", .availability)
    static let votersMissing = FindingCode("quorum.margin", .availability)
    static let election = FindingCode("quorum.election", .availability)
    static let noSpace = FindingCode("alarm.nospace")
    static let corruption = FindingCode("alarm.corrupt")
    static let quota = FindingCode("space.quota")
    static let closed = FindingCode("cluster.closed")
    static let allPortsBlocked = FindingCode("cluster.unreachable")
    static let login = FindingCode("auth.login")
    static let authenticationOff = FindingCode("auth.off")

    // One member.
    static let hostUnreachable = FindingCode("host.unreachable", .serverState)
    static let hostRebooting = FindingCode("host.rebooting", .serverState)
    static let serverStopped = FindingCode("unit.stopped", .serverState)
    static let serverQueued = FindingCode("unit.queued", .serverState)
    static let serverFailed = FindingCode("unit.failed", .serverState)
    static let memberHung = FindingCode("member.hung", .serverState)
    static let memberIsolated = FindingCode("member.isolated", .serverState)
    static let memberStalled = FindingCode("member.stalled", .hostFault)
    static let memberRemoved = FindingCode("member.removed", .hostFault)
    static let memberDown = FindingCode("member.down", .memberState)
    static let memberUnreachable = FindingCode("member.unreachable", .memberState)
    static let memberNotServing = FindingCode("member.not-serving", .memberState)
    static let memberJoining = FindingCode("member.joining", .memberState)
    static let memberError = FindingCode("member.error", .detail)
    static let memberLags = FindingCode("member.lag")
    static let memberCutOff = FindingCode("member.links")
    static let portBlocked = FindingCode("port.blocked")
    static let lowDisk = FindingCode("disk.low")
    static let slowDisk = FindingCode("disk.slow")

    // One host.
    package static let agentUnreachable = FindingCode("agent.unreachable")
    static let agentRevoked = FindingCode("agent.revoked")
    static let agentUnlisted = FindingCode("agent.unlisted")
    /// An agent of another release has reported a problem that this one does not know.
    static let otherProblem = FindingCode("host.other")
    /// The host lacks something that its member or its backups need, at the latest when they are started again.
    static let differs = FindingCode("host.differs", .detail)
    static let clock = FindingCode("clock.skew")
    static let unreadableCertificate = FindingCode("certificate.unreadable", .hostFault)
    static let certificateExpiry = FindingCode("certificate.expiry")
    static let revocations = FindingCode("certificate.revocations")
    static let distrustedCA = FindingCode("ca.distrusted")
    static let address = FindingCode("host.address", .hostFault)
    static let evicted = FindingCode("host.evicted")
    static let excluded = FindingCode("host.excluded")
    static let formerMember = FindingCode("host.former-member")
    static let unusableRecord = FindingCode("record.unusable")
    static let invalidRecord = FindingCode("record.invalid")

    // Applications.
    static let applicationAccess = FindingCode("application.access")
    static let applicationExpiry = FindingCode("application.expiry")
    static let applicationEndpoints = FindingCode("application.endpoints")
    static let connector = FindingCode("application.connector")

    // The cluster as a whole.
    static let operation = FindingCode("operation.open")
    static let maintenance = FindingCode("operation.maintenance")
    static let noRecord = FindingCode("record.missing")
    static let undoneAccessChanges = FindingCode("record.rolled-back")
    static let bootstrap = FindingCode("cluster.bootstrap")
    static let foreignCluster = FindingCode("cluster.foreign")
    static let fork = FindingCode("cluster.fork")
    static let engines = FindingCode("cluster.engines")
    static let votersAbsent = FindingCode("membership.incomplete")
    static let tolerance = FindingCode("membership.tolerance")
    static let unrecordedMembers = FindingCode("membership.unrecorded")

    /// For advice on a symptom that precedes it.
    static let advice = FindingCode("advice", .detail)
}
