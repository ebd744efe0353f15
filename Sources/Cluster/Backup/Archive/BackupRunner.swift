// Takes a cluster's backups on the elected backup host. Changes are streamed to every target, full backups follow the schedule, and
// each is verified before it counts. This runs in its own process, so that slow or large work does not affect the agent.
//
//     due -> snapshot the local member -> collect the voters' hashes -> encrypt, upload, read back (each target) -> test restore
//         -> verified -> prune

import BackupModel
import CoveyClient
import Crypto
import Glibc
import Inventory
import Linux
import Primitives
import Protobuf
import WAL

package final class BackupRunner: Sendable {
    /// A file with this name in the directory requests a backup now. It is deleted when the backup starts.
    package static let requestFileName = "now"
    /// While a file with this name exists, no backup begins, because members are being changed or defragmented.
    package static let holdName = "hold"
    package static let reportName = "report.json"
    /// The file name prefix of local snapshot copies.
    private static let copies = "snapshot-"

    private let settings: Settings
    private let client: Client
    private let recipients: [AgeRecipient]
    private let targets: [TargetState]
    private let timeline: BackupTimeline
    private let log: @Sendable (String) -> Void
    private let reportFile: BackupReportFile
    private let poller: BackupMemberPoller
    /// The cluster's auth revision, which is polled because watches do not report user or role changes. 0 means unknown.
    private let authRevision = Mutex<Int64>(0)

    /// A target and its state.
    private final class TargetState: Sendable {
        let thread: BackupTargetThread
        /// A separate thread for change segments, so that they need not wait for a full backup.
        let changes: BackupTargetThread
        let recorder: Mutex<ChangeRecorder?> = Mutex(nil)
        /// When the target last failed. It is retried after `retrySeconds`.
        let failedAt: Mutex<Int64> = Mutex(0)
        let lastAuthRevision: Mutex<Int64?> = Mutex(nil)
        /// Whether the target is being listed, or a backup is being uploaded to it.
        let isBusy = Mutex(false)
        var isFree: Bool { !isBusy.withLock { $0 } }
        var name: String { thread.settings.name }

        init(_ settings: TargetSettings) { (thread, changes) = (BackupTargetThread(settings), BackupTargetThread(settings)) }
    }

    /// A target that failed is tried again after this long, or when the next backup is due.
    private static let retrySeconds: Int64 = 300

    /// Creates the runner. `log` writes a line to the system journal.
    package static func start(_ settings: Settings, log: @escaping @Sendable (String) -> Void) async throws(ArchiveError) -> BackupRunner {
        var configuration = ClientConfiguration(endpoints: settings.endpoints)
        (configuration.tls, configuration.credentials) = (settings.tls, settings.login)
        configuration.timeout = .seconds(30)
        do throws(ClientError) {
            let client = try Client(configuration)
            let members = try await client.cluster.memberList(MemberListRequest(linearizable: true))
            return BackupRunner(settings, client, BackupTimeline(cluster: settings.cluster, id: members.header?.clusterId ?? 0), log)
        } catch { throw .cluster("\(error)") }
    }

    private init(_ settings: Settings, _ client: Client, _ timeline: BackupTimeline, _ log: @escaping @Sendable (String) -> Void) {
        self.settings = settings
        self.client = client
        self.timeline = timeline
        self.log = log
        poller = BackupMemberPoller(client, host: settings.host, timeline)
        recipients = settings.backup.recipients.compactMap { AgeRecipient($0) }
        targets = settings.backup.targets.map { TargetState($0) }
        reportFile = BackupReportFile(settings)
    }

    private static var now: BackupTimestamp { BackupTimestamp(nanoseconds: Int64(Clock.wall())) }

    /// Deletes the files that a killed process may have left.
    package static func cleanUp(_ directory: String) {
        // An unreadable directory is reported later, by the code that writes there.
        for name in bestEffort({ try FileSystem.names(in: directory) }) ?? [] where name.hasPrefix(copies) {
            FileSystem.removeBestEffort(directory + "/" + name)
        }
        TestRestore(binary: "", directory: directory + "/trial").removeDirectory()
    }

    // MARK: The loop

    /// Runs until the task is cancelled or the cluster starts a new timeline. The loop never waits for a target, so one that
    /// hangs blocks neither this host nor the other targets.
    package func run() async {
        await withDiscardingTaskGroup { group in
            group.addTask { await self.report() }
            group.addTask { await self.trackRevisions() }
            while !Task.isCancelled && !poller.current.isReplaced {
                await poller.poll()
                reportFile.setElected(poller.isBackupHost)
                // Other hosts may have uploaded backups, so every host lists the targets itself.
                with(targets.filter(\.isFree), &group) { await $0.refresh($1) }
                if poller.isBackupHost {
                    log("this host takes the backups of \(settings.cluster)")
                    await work(&group)
                } else {
                    reportFile.phase(
                        poller.current.backupHost.map { "standing by: \($0) takes the backups" } ?? "standing by: no member is reachable")
                    for _ in 0..<Self.standbyPolls where !Task.isCancelled && !poller.isBackupHost && !poller.current.isReplaced {
                        try? await Task.sleep(nanoseconds: Self.pollNanoseconds)
                        await poller.poll()
                    }
                }
            }
            group.cancelAll()
        }
        client.close()
    }

    private static let pollNanoseconds: UInt64 = 10_000_000_000
    /// The number of polls between two listings of the targets while another host takes the backups.
    private static let standbyPolls = 30

    /// Runs `act` for each target in parallel. Each target becomes available for other work as soon as its own call returns.
    private func with(
        _ places: [TargetState], _ group: inout DiscardingTaskGroup, _ act: @escaping @Sendable (BackupRunner, TargetState) async -> Void
    ) {
        for place in places {
            place.isBusy.withLock { $0 = true }
            group.addTask {
                await act(self, place)
                place.isBusy.withLock { $0 = false }
            }
        }
    }

    /// Takes backups for as long as this host is the elected backup host.
    private func work(_ group: inout DiscardingTaskGroup) async {
        reportFile.phase("idle")
        let recorders = targets.map { place in Task { await record(place) } }
        defer {
            for recorder in recorders { recorder.cancel() }
            for place in targets { place.recorder.withLock { $0 = nil } }
        }
        var tick = 0
        while !Task.isCancelled && poller.isBackupHost {
            if tick % 60 == 0 { await pollAuthRevision() }
            let free = targets.filter(\.isFree)
            if !free.isEmpty && !FileSystem.mayExist(settings.directory + "/" + Self.holdName) {
                let due = consumeRequest() ? free : free.filter(isDue)
                if !due.isEmpty { await backUp(due, &group) }
            }
            if tick % 10 == 9 { await poller.poll() }
            tick += 1
            // Cancellation ends the loop through its condition.
            try? await Task.sleep(nanoseconds: 1_000_000_000)
        }
    }

    /// Records the cluster's revision every second, so that changes uploaded late still get the right timestamp.
    private func trackRevisions() async {
        while !Task.isCancelled {
            if poller.isBackupHost && settings.backup.changesSeconds > 0 { await poller.pollLocalRevision() }
            try? await Task.sleep(nanoseconds: 1_000_000_000)
        }
    }

    /// Reads which backups and changes the target already has.
    private func refresh(_ place: TargetState) async {
        let timeline = timeline
        // The change recorder must not start until the target's last revision is known.
        reportFile.update(place.name) { $0.changesRevision = 0 }
        do throws(ArchiveError) {
            let contents = try await place.thread.run { target throws(ArchiveError) in
                try BackupArchive(target).contents(of: timeline.cluster)
            }
            let own = contents.manifests.filter { $0.name.timeline == timeline && !$0.state.isSuspect }.sorted { $0.name < $1.name }
            place.lastAuthRevision.withLock { $0 = own.last?.facts.authRevision }
            reportFile.update(place.name) { target in
                target.taken = own.last?.name
                target.verified = own.last { $0.state.isVerified }?.name
                target.storedBytes = contents.manifests.reduce(0) { $0 + $1.stored.bytes }
                // If no restore chain exists, the next full backup starts a new one.
                let chain = try? contents.chain(.newest, in: timeline, acceptsUnverified: true)
                target.changesRevision = chain?.revision ?? 0
                let known = contents.heartbeats[timeline].flatMap { $0.revision <= target.changesRevision ? $0.moment : nil }
                target.changesMoment = [target.changesMoment, known, chain?.segments.last?.complete].compactMap { $0 }.max()
                target.failure = nil
            }
        } catch { failed(place, error) }
    }

    private func record(_ place: TargetState) async {
        guard settings.backup.changesSeconds > 0 else { return }
        // Before the first full backup there is nothing to continue from.
        while reportFile.targetReport(place.name).changesRevision == 0 {
            if Task.isCancelled { return }
            // Cancellation is checked above.
            try? await Task.sleep(nanoseconds: 500_000_000)
        }
        let recorderSettings = ChangeRecorder.Settings(
            timeline, host: settings.host, coveyVersion: settings.coveyVersion, recipients: recipients,
            everySeconds: settings.backup.changesSeconds, poller.clock, endpoint: poller.current.own)
        let known = reportFile.targetReport(place.name)
        let recorder = ChangeRecorder(client, place.changes, recorderSettings, after: known.changesRevision, moment: known.changesMoment)
        place.recorder.withLock { $0 = recorder }
        await recorder.run()
    }

    private func isDue(_ place: TargetState) -> Bool {
        let now = Self.now.seconds
        let failedAt = place.failedAt.withLock { $0 }
        let last = settings.backup.schedule.last(until: now)
        if failedAt > 0 && now < failedAt + Self.retrySeconds && (last ?? 0) <= failedAt { return false }
        guard let taken = reportFile.targetReport(place.name).taken, !BackupHealth.isOfWrongClock(taken.taken, now: Self.now) else {
            return true
        }
        if place.recorder.withLock({ $0?.progress.gap }) != nil { return true }
        let (users, saved) = (authRevision.withLock { $0 }, place.lastAuthRevision.withLock { $0 })
        if let saved, users > saved { return true }
        return last.map { $0 > taken.taken.seconds } ?? false
    }

    /// Only full backups contain users and roles, so a change of these needs a new full backup.
    private func pollAuthRevision() async {
        guard let response = try? await client.auth.status(AuthStatusRequest()) else { return }
        authRevision.withLock { $0 = Int64(clamping: response.authRevision) }
    }

    private func consumeRequest() -> Bool {
        let path = settings.directory + "/" + Self.requestFileName
        // A request that cannot be removed is not served, because it would cause a backup every second.
        return bestEffort {
            guard try FileSystem.entryExists(path) else { return false }
            try FileSystem.remove(path)
            return true
        } ?? false
    }

    // MARK: A full backup

    /// A copy of the store that is deleted with its last reference.
    private final class LocalCopy: Sendable {
        let path: String
        init(_ directory: String) { path = "\(directory)/\(BackupRunner.copies)\(Hexadecimal.encode(SecureRandom.bytes(4))).db" }
        deinit { FileSystem.removeBestEffort(path) }
    }

    /// Returns after the test restore of the copy. The uploads continue in the background, independently for each target.
    private func backUp(_ due: [TargetState], _ group: inout DiscardingTaskGroup) async {
        let copy = LocalCopy(settings.directory)
        let staged: StagedSnapshot
        let verifier: VoterHashVerifier
        do throws(ArchiveError) { (staged, verifier) = try await stage(copy.path) } catch {
            for place in due { failed(place, error) }
            return reportPhase()
        }
        let verdict = Task { await testRestore(staged, verifier) }
        with(due, &group) { work, place in
            do throws(ArchiveError) {
                let manifest = try await work.send(staged, verifier, place)
                await work.finalize(place, manifest, await verdict.value)
            } catch { work.failed(place, error) }
            work.reportPhase(done: place)
            withExtendedLifetime(copy) {}
        }
        reportPhase()
        _ = await verdict.value
    }

    private func reportPhase(done: TargetState? = nil) {
        let busy = targets.filter { !$0.isFree && $0 !== done }.map(\.name)
        reportFile.phase(busy.isEmpty ? "idle" : "uploading to \(busy.joined(separator: ", ")) and running a test restore")
    }

    private func stage(_ path: String) async throws(ArchiveError) -> (StagedSnapshot, VoterHashVerifier) {
        reportFile.phase("copying the store of \(settings.host)")
        let (own, voters) = try await poller.source()
        for isLast in [false, true] {
            var staged = try await StagedSnapshot.take(
                client, own, to: path, rateBytesMax: settings.backup.rateBytesMax, leavesFree: settings.bytesFree)
            do throws(VoterHashVerifier.Failure) {
                let verifier = try await VoterHashVerifier.collect(client, voters, revision: staged.facts.revision)
                (staged.facts.hashKV, staged.facts.keys) = (verifier.hash, verifier.keys)
                // Record the compaction revision too, because the hash depends on it.
                staged.facts.compactRevision = verifier.compactRevision
                return (staged, verifier)
            } catch {
                // The revision was compacted during the copy. Retry with a fresh copy.
                guard error == .compacted, !isLast else { throw .cluster("\(error)") }
            }
        }
        throw .cluster("the cluster compacts faster than its store can be copied")
    }

    private func send(
        _ staged: StagedSnapshot, _ verifier: VoterHashVerifier, _ place: TargetState
    ) async throws(ArchiveError) -> BackupManifest {
        let backup = FullBackup(to: recipients, rateBytesMax: settings.backup.rateBytesMax)
        let (timeline, settings) = (timeline, settings)
        let source = poller.current.own
        let version = (try? await client.maintenance.status(StatusRequest(), CallOptions(endpoint: source)))?.version ?? ""
        let manifest = try await place.thread.run { target throws(ArchiveError) in
            let manifest = try backup.take(staged, in: timeline, into: target, host: settings.host, operatorFiles: settings.operatorFiles())
            {
                $0.verifiedBy = verifier.endpoints
                ($0.serverVersion, $0.coveyVersion) = (version, settings.coveyVersion)
                ($0.inventoryDigest, $0.inventoryGeneration) = (settings.inventoryDigest, settings.inventoryGeneration)
            }
            do throws(ArchiveError) { try backup.readBack(manifest, from: target) } catch {
                // The backup stays, marked as suspect.
                var suspect = manifest
                suspect.state = .suspect("\(error)")
                try? FullBackup.write(suspect, target)
                throw error
            }
            return manifest
        }
        place.lastAuthRevision.withLock { $0 = manifest.facts.authRevision }
        reportFile.update(place.name) { target in
            (target.taken, target.storedBytes) = (manifest.name, target.storedBytes + manifest.stored.bytes)
            target.changesRevision = max(target.changesRevision, manifest.facts.revision)
        }
        place.recorder.withLock { $0 }?.skip(to: manifest.facts.revision)
        return manifest
    }

    /// Runs a test restore of the copy. Returns how it differs from the cluster; nil if it matches.
    private func testRestore(_ staged: StagedSnapshot, _ verifier: VoterHashVerifier) async -> String? {
        let testRestore = TestRestore(binary: settings.binary, directory: settings.directory + "/trial")
        do throws(TestRestore.Failure) {
            let outcome = try await testRestore.run(
                staged.path, revision: verifier.revision, compactRevision: verifier.compactRevision, usesAuth: staged.facts.usesAuth)
            return verifier.difference(outcome)
        } catch { return "\(error)" }
    }

    private func finalize(_ place: TargetState, _ manifest: BackupManifest, _ problem: String?) async {
        var manifest = manifest
        manifest.state = problem.map { .suspect($0) } ?? .verified(Self.now)
        let (settled, timeline, retention, now) = (manifest, timeline, settings.backup.retention, Self.now)
        do throws(ArchiveError) {
            let pruned = try await place.thread.run { target throws(ArchiveError) in
                try FullBackup.write(settled, target)
                return problem == nil ? try BackupPruner.run(target, timeline, retention, now: now) : BackupPruner.Result()
            }
            if let problem { throw .differs(name: manifest.name.short, what: problem) }
            place.failedAt.withLock { $0 = 0 }
            reportFile.update(place.name) { target in (target.verified, target.failure) = (manifest.name, nil) }
            log(
                "backup \(manifest.name.short) of \(settings.cluster) is in \(place.name), verified: revision \(manifest.facts.revision), "
                    + "\(manifest.facts.keys) keys, \(manifest.stored.bytes) bytes"
                    + (pruned.backups.isEmpty ? "" : "; \(pruned.backups.count) old backups pruned"))
        } catch { failed(place, error) }
    }

    private func failed(_ place: TargetState, _ error: ArchiveError) {
        let text = "\(error)"
        place.failedAt.withLock { $0 = Self.now.seconds }
        reportFile.update(place.name) { ($0.failure, $0.failures) = (text, $0.failures + 1) }
        log("backup of \(settings.cluster) to \(place.name) failed: \(text)")
    }

    /// Writes the report at regular intervals, independently of slow work.
    private func report() async {
        while !Task.isCancelled {
            writeReport()
            try? await Task.sleep(nanoseconds: 5_000_000_000)
        }
    }

    private func writeReport() {
        for place in targets {
            guard let progress = place.recorder.withLock({ $0?.progress }) else { continue }
            reportFile.update(place.name) { target in
                target.changesRevision = max(target.changesRevision, progress.revision)
                target.changesMoment = progress.moment ?? target.changesMoment
                target.changesFailure = progress.failure
            }
        }
        reportFile.write()
    }
}
