import AgentProtocol
import BackupModel
import Protobuf

/// The facts on which safety checks are evaluated. `SafetyChecker` collects them, and `SafetyCheckContext` evaluates them.
package struct SafetyFacts: Sendable, Equatable {
    package struct Hash: Sendable, Equatable {
        package var value: String
        package var compacted: Int64

        package init(value: String, compacted: Int64) {
            self.value = value
            self.compacted = compacted
        }
    }

    package struct Voter: Sendable, Equatable {
        package var isHealthy = true
        package var leaderID: UInt64 = 0
        package var term: UInt64 = 0
        package var version = ""
        package var lag: UInt64 = 0
        /// The member list as this voter reports it; nil when it reported none.
        package var members: [AgentPB.ListedMember]?
        package var hash: Hash?
        package var alarms: [String]?
        package var storeBytes: Int64 = 0
        /// Remaining validity in seconds, by certificate kind; nil if the agent is unreachable.
        package var certificates: [String: Int64]?
        /// Whether the client port presents the certificate that the agent has on disk.
        package var servesCertificateOnDisk = true
        /// Why the agent got no certificate from that port, such as a name that does not resolve.
        package var handshakeFailure = ""

        package init(
            isHealthy: Bool = true, leaderID: UInt64 = 0, term: UInt64 = 0, version: String = "", lag: UInt64 = 0,
            members: [AgentPB.ListedMember]? = nil,
            hash: Hash? = nil, alarms: [String]? = nil, storeBytes: Int64 = 0, certificates: [String: Int64]? = nil,
            showsItsCertificate: Bool = true
        ) {
            self.isHealthy = isHealthy
            self.leaderID = leaderID
            self.term = term
            self.version = version
            self.lag = lag
            self.members = members
            self.hash = hash
            self.alarms = alarms
            self.storeBytes = storeBytes
            self.certificates = certificates
            self.servesCertificateOnDisk = showsItsCertificate
        }
    }

    package struct Host: Sendable, Equatable {
        package var agentVersion = ""
        /// The version of the upstream etcd binary, if members run that.
        package var engineVersion = ""
        /// The difference from the clock of the operator's machine.
        package var clock = HostClockReading()
        /// Whether the host's kernel reports its clock as synchronized.
        package var isClockSynchronized = true
        package var freeBytes: UInt64 = 0
        package var diskBytes: UInt64 = 0
        /// How long a sync of the disk takes, in nanoseconds; nil when it was not measured.
        package var syncTime: UInt64?
        /// Why the measurement has failed.
        package var diskError: String?

        package init(
            agentVersion: String = "", engineVersion: String = "", clock: HostClockReading = HostClockReading(),
            isClockSynchronized: Bool = true,
            freeBytes: UInt64 = 0, diskBytes: UInt64 = 0, syncTime: UInt64? = nil
        ) {
            self.agentVersion = agentVersion
            self.engineVersion = engineVersion
            self.clock = clock
            self.isClockSynchronized = isClockSynchronized
            self.freeBytes = freeBytes
            self.diskBytes = diskBytes
            self.syncTime = syncTime
        }
    }

    /// The voters to check: those that stay, and those that will be removed but are still running.
    package var voters: [String: Voter]
    /// The hosts whose agents responded, for both voters and future members.
    package var hosts: [String: Host]
    /// The revision at which the data was hashed.
    package var hashRevision: Int64 = 0
    /// The connections between the hosts.
    package var connectivity = Connectivity()
    /// Healthy voters that the others cannot reach, or that cannot reach the others.
    package var cutOff: [String] = []
    /// Seconds since the last election that no operation caused; nil when the agents have seen none.
    package var sinceElection: Int64?
    /// Healthy voters that an agent recently saw behind, the most recent first.
    package var laggingVoters: [AgentPB.LaggingVoter] = []
    /// Nil when no host takes backups.
    package var backups: Backups?

    package struct Backups: Sendable, Equatable {
        package var level: BackupHealth.Level
        /// A description of the last backup, such as `the last verified backup was taken at ...`.
        package var evidence: String

        package init(_ report: BackupReport, _ schedule: BackupSchedule, now: BackupTimestamp) {
            level = report.health(schedule, now: now).level
            evidence =
                report.verified.map { "the last verified backup was taken at \($0.taken), revision \($0.revision)" }
                ?? "no backup was verified yet"
        }
    }

    package init(
        voters: [String: Voter], hosts: [String: Host], hashRevision: Int64 = 0, ways: Connectivity = Connectivity(), cutOff: [String] = [],
        sinceElection: Int64? = nil, laggingVoters: [AgentPB.LaggingVoter] = []
    ) {
        self.voters = voters
        self.hosts = hosts
        self.hashRevision = hashRevision
        self.connectivity = ways
        self.cutOff = cutOff
        self.sinceElection = sinceElection
        self.laggingVoters = laggingVoters
    }

    /// The results of connecting from each host to every other.
    package struct Connectivity: Sendable, Equatable {
        package var tried = 0
        /// One message per failed connection, such as `h3 cannot reach h2 port 2378: ...`.
        package var failures: [String] = []

        package init(tried: Int = 0, closed: [String] = []) {
            self.tried = tried
            self.failures = closed
        }

        package static let remedy = "All hosts must reach each other, and accept each other's certificates. For the cause, run:"

        /// The first few failures. The list is truncated, because one host with wrong name resolution breaks many connections.
        package var messages: [String] {
            let more = failures.count - Self.messagesMax
            return failures.prefix(Self.messagesMax) + (more > 0 ? ["and \(more) more"] : [])
        }
        private static let messagesMax = 6
    }

    /// The highest term that any healthy voter knows.
    package var term: UInt64 { voters.values.filter(\.isHealthy).map(\.term).max() ?? 0 }
}

/// A host's clock offset, in nanoseconds. The host read its clock between request and response, so the uncertainty is half the round-trip
/// time.
package struct HostClockReading: Sendable, Equatable {
    package static let differenceMax: Int64 = 500_000_000

    package var offset: Int64 = 0
    package var uncertainty: Int64 = 0

    package init(offset: Int64 = 0, uncertainty: Int64 = 0) {
        self.offset = offset
        self.uncertainty = uncertainty
    }

    /// The offset from `median`, reduced by the uncertainty of the measurement.
    package func difference(from median: Int64) -> Int64 {
        let difference = offset - median
        return difference.signum() * max(0, abs(difference) - uncertainty)
    }
}
