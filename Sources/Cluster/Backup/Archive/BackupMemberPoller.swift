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
    let clock = ClusterRevisionClock()
    /// Members are polled one after another under load, so small differences are normal.
    private static let lagMax: UInt64 = 20_000

    init(_ client: Client, host: String, directory: String, _ timeline: BackupTimeline) {
        self.client = client
        self.host = host
        self.directory = directory
        self.timeline = timeline
    }

    var current: State { state.withLock { $0 } }
    var isBackupHost: Bool { state.withLock { $0.backupHost == host && $0.own != nil && !$0.isReplaced } && clock.isTrusted }

    func poll() async {
        // There is no verdict before the worker's first run.
        clock.accept(bestEffort { try FileSystem.read(directory + "/" + ClockVerdict.fileName) }.flatMap { ClockVerdict($0) })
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
        if let revision = RevisionClock.confirmed(revisions) { clock.record(revision) }
        // Without a readable list, the election depends on the members alone.
        let listed = bestEffort { try FileSystem.read(directory + "/" + BackupRunner.failedWorkersName) } ?? []
        let failed = Set(String(decoding: listed, as: UTF8.self).split(separator: "\n").map(String.init))
        seen.backupHost = BackupHostElection.host(found, failedWorkers: failed.subtracting([host]))
        let now = seen
        state.withLock { $0 = now }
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
