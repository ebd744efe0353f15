// Polls the members for the backup worker: which host takes the backups, whether the local member is caught up, and when revisions were
// written.

import BackupModel
import CoveyClient
import Linux
import Primitives
import Protobuf

final class BackupMemberPoller: Sendable {
    struct State: Sendable {
        /// The member whose host takes the backups.
        var backupHost: String?
        /// The client address of the local member; nil when it is not a voter.
        var own: String?
        var voters: [String] = []
        /// The hosts of the other voters that are up.
        var peers: [String] = []
        var isOutvoted = false
        /// Members report another cluster ID: the cluster was restored or recreated.
        var isReplaced = false
        /// The version that each voter has last reported, by its ID; empty if it has never responded.
        var versions: [UInt64: String] = [:]

        /// Every voter can apply AuthStatus, which etcd 3.5 puts into the Raft log. etcd 3.4 crashes on it.
        var hasAuthStatus: Bool { !versions.isEmpty && !versions.values.contains { $0.isEmpty || $0.hasPrefix("3.4.") } }
    }

    private let client: Client
    private let host: String
    private let directory: String
    private let timeline: BackupTimeline
    private let state = Mutex(State())
    private let clocks: @Sendable ([String]) async -> ClockComparison.Offsets
    /// The hosts that were outvoted. That holds while too few hosts respond for another vote.
    private let wrongClocks = Mutex<Set<String>>([])
    private let isClockConfirmed = Mutex(true)
    private let log: @Sendable (String) -> Void
    private let currentClock = Mutex(ClusterRevisionClock())
    /// Members are polled one after another under load, so small differences are normal.
    private static let lagMax: UInt64 = 20_000

    init(_ client: Client, _ settings: BackupRunner.Settings, _ timeline: BackupTimeline, log: @escaping @Sendable (String) -> Void) {
        self.client = client
        self.log = log
        host = settings.host
        directory = settings.directory
        clocks = settings.clocks
        self.timeline = timeline
    }

    var clock: ClusterRevisionClock { currentClock.withLock { $0 } }
    var current: State { state.withLock { $0 } }
    var isBackupHost: Bool { state.withLock { $0.backupHost == host && $0.own != nil && !$0.isReplaced } && !clock.isSpoiled }

    func poll() async {
        // If no member responds, the earlier state is kept.
        guard let members = try? await client.members(timeout: .seconds(5)) else { return }
        var (found, seen) = ([BackupHostElection.Member](), State())
        var revisions: [Int64] = []
        for member in members where !member.isLearner {
            guard let endpoint = member.clientURLs.first else { continue }
            // A member that does not respond counts as down.
            let status = try? await client.maintenance.status(
                StatusRequest(), CallOptions(deadline: .after(.seconds(3)), endpoint: endpoint))
            found.append(
                BackupHostElection.Member(
                    name: member.name, isLeader: status?.leader == member.id, isUp: status.map { $0.leader != 0 } ?? false))
            seen.versions[member.id] = status?.version ?? current.versions[member.id] ?? ""
            if let header = status?.header {
                seen.isReplaced = seen.isReplaced || header.clusterId != timeline.id
                revisions.append(header.revision)
            }
            seen.voters.append(endpoint)
            if member.name == host { seen.own = endpoint }
        }
        seen.peers = found.filter { $0.isUp && $0.name != host }.map(\.name)
        _ = await compareClocks(with: seen.peers)
        let wrong = wrongClocks.withLock { $0 }
        seen.isOutvoted = wrong.contains(host)
        found.removeAll { wrong.contains($0.name) }
        if let revision = RevisionClock.confirmed(revisions) { clock.record(revision) }
        // Without a readable list, the election depends on the members alone.
        let listed = bestEffort { try FileSystem.read(directory + "/" + BackupRunner.failedWorkersName) } ?? []
        let failed = Set(String(decoding: listed, as: UTF8.self).split(separator: "\n").map(String.init))
        seen.backupHost = BackupHostElection.host(found, failedWorkers: failed.subtracting([host]))
        let now = seen
        state.withLock { $0 = now }
    }

    /// Like `poll`, for the times at which nothing uses the clock, so that a spoiled one can be replaced.
    func pollBeforeWork() async {
        currentClock.withLock { if $0.isSpoiled { $0 = ClusterRevisionClock() } }
        await poll()
    }

    private func compareClocks(with peers: [String]) async -> ClockComparison {
        let comparison = ClockComparison(of: host, with: await clocks(peers))
        let isWrong = wrongClocks.withLock { wrong in
            if comparison.isConclusive || peers.isEmpty { wrong = Set((peers + [host]).filter(comparison.isOutvoted)) }
            return wrong.contains(host)
        }
        if isWrong { clock.spoil() }
        return comparison
    }

    /// Called after timestamps were taken, and before they are uploaded. Returns false if the other members neither confirm this host's
    /// clock nor outvote it. The data is uploaded nevertheless, because a cluster that has lost its members needs it most.
    func confirmClock() async -> Bool {
        // A sole voter has no other clock to differ from.
        let isConclusive = current.voters.count == 1 ? true : await hasConclusiveComparison()
        if !isConclusive, isClockConfirmed.withLock({ $0 }) {
            log("the other members do not confirm this host's clock; a restore to a time in this period will warn of that")
        }
        isClockConfirmed.withLock { $0 = isConclusive }
        return isConclusive
    }

    /// The connections may have broken during a pause, so it tries again.
    private func hasConclusiveComparison() async -> Bool {
        for _ in 0..<3 {
            let peers = current.peers
            if peers.isEmpty { return false }
            if await compareClocks(with: peers).isConclusive { return true }
            // Cancellation only shortens the pause.
            try? await Task.sleep(for: .milliseconds(500))
        }
        return false
    }

    /// Reads only the state of the local member, which is cheap enough to do often.
    func pollLocalRevision() async {
        guard let own = current.own else { return }
        // A failed request is retried a second later.
        let status = try? await client.maintenance.status(StatusRequest(), CallOptions(deadline: .after(.seconds(3)), endpoint: own))
        if let revision = status?.header?.revision { clock.record(revision) }
    }

    /// Returns the endpoint to back up, which is this host's member, and all voters. Throws if that member is unreachable or lags behind.
    func source() async throws(ArchiveError) -> (endpoint: String, voters: [String]) {
        let seen = current
        guard let source = seen.own else { throw .failed("\(host) has no voting member to back up") }
        var (own, newest, isReplaced): (UInt64, UInt64, Bool) = (0, 0, false)
        var responding: [String] = []
        for endpoint in seen.voters {
            do throws(ClientError) {
                let options = CallOptions(deadline: .after(.seconds(5)), endpoint: endpoint)
                let status = try await client.maintenance.status(StatusRequest(), options)
                isReplaced = isReplaced || status.header?.clusterId != timeline.id
                responding.append(endpoint)
                newest = max(newest, status.raftAppliedIndex)
                if endpoint == source { own = status.raftAppliedIndex }
            } catch {
                // Only the local member must respond. Backups must continue while other members are down.
                if endpoint == source { throw .failed("the member of \(host) is unreachable: \(error)") }
            }
        }
        // The revisions of different timelines must never be mixed.
        guard !isReplaced else { throw .failed("members report another cluster ID: the cluster was restored or recreated") }
        guard own + Self.lagMax >= newest else {
            throw .failed("the member of \(host) is \(newest - own) entries behind the others; the backup waits until it has caught up")
        }
        return (source, responding)
    }
}
