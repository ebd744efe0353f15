// Takes a cluster's backups on the elected backup host. Changes are streamed to every target, full backups follow the schedule, and
// each is verified before it counts. This runs in its own process, so that slow or large work does not affect the agent.
//
//     due -> snapshot the local member -> collect the voters' hashes -> encrypt, upload, read back (each target) -> test restore
//         -> verified -> replay, scrub, prune and merge (`TargetMaintainer`)

import BackupModel
import BackupTargets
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
    /// In a file with this name, the agent lists the hosts whose workers have failed, one per line.
    package static let failedWorkersName = "failed-workers"
    package static let reportName = "report.json"
    /// The file name prefix of local snapshot copies.
    static let copies = "snapshot-"
    static let replayDirectory = "/again"

    /// Where a host keeps those files.
    package static func directory(of cluster: String) -> String { "/var/lib/covey-backup/" + cluster }

    private let settings: Settings
    private let client: Client
    private let fullBackup: FullBackup
    private let targets: [TargetState]
    private let space: StagingSpace
    private let timeline: BackupTimeline
    private let log: @Sendable (String) -> Void
    private let reportFile: BackupReportFile
    private let poller: BackupMemberPoller
    private let rollbackDetector: RollbackDetector
    /// Polled if the change stream lacks users and roles. Nil while it is unknown.
    private let access = Mutex<AccessControl?>(nil)

    /// The content of the request file: the number, and `pin` if the backup is to be pinned.
    package struct Request: Sendable {
        var number: Int64
        var pins: Bool

        package init(number: Int64, pins: Bool) { (self.number, self.pins) = (number, pins) }

        package var bytes: [UInt8] { Array("\(number)\(pins ? " pin" : "")".utf8) }

        fileprivate init(_ bytes: [UInt8]) {
            let words = String(decoding: bytes, as: UTF8.self).split(separator: " ")
            self.init(number: words.first.flatMap { Int64($0) } ?? 0, pins: words.contains("pin"))
        }
    }

    private struct AccessControl {
        var isEnabled: Bool
        var revision: Int64
    }

    /// A target and its state.
    private final class TargetState: Sendable {
        let thread: BackupTargetThread
        /// A separate thread for change segments, so that they need not wait for a full backup.
        let changes: BackupTargetThread
        let recorder: Mutex<ChangeRecorder?> = Mutex(nil)
        /// From the last failure to the retry, in seconds since 1970.
        let pause: Mutex<Range<Int64>?> = Mutex(nil)
        /// The newest backup that a restore could start from, and its changes.
        let chain: Mutex<RestoreChain?> = Mutex(nil)
        let maintainer: TargetMaintainer
        /// The verified backup that the maintainer has not seen yet.
        let unmaintained: Mutex<BackupManifest?> = Mutex(nil)
        /// The request that the next backup serves.
        let request: Mutex<Request?> = Mutex(nil)
        /// Whether the target is being listed, or a backup is being uploaded to it.
        let isBusy = Mutex(false)
        var isFree: Bool { !isBusy.withLock { $0 } }
        var name: String { thread.settings.name }

        init(_ target: TargetSettings, _ maintainer: TargetMaintainer) {
            (thread, changes, self.maintainer) = (BackupTargetThread(target), BackupTargetThread(target), maintainer)
        }
    }

    /// Limits what checks of the newest backup cost in transfer fees.
    private static let rereadBytesPerSecond: Int64 = 32 << 10
    /// A target that failed is tried again after this long, or when the next backup is due.
    private static let retrySeconds: Int64 = 300
    /// For an attempt that fails before it copies anything, as when the member is restarted at the scheduled time.
    private static let earlyRetrySeconds: Int64 = 10

    /// Creates the runner. `log` writes a line to the system journal.
    package static func start(_ settings: Settings, log: @escaping @Sendable (String) -> Void) async throws(ArchiveError) -> BackupRunner {
        var configuration = ClientConfiguration(endpoints: settings.endpoints)
        (configuration.tls, configuration.credentials) = (settings.tls, settings.login)
        configuration.timeout = .seconds(30)
        do throws(ClientError) {
            let client = try Client(configuration)
            let members = try await client.cluster.memberList(MemberListRequest(linearizable: true))
            return BackupRunner(settings, client, BackupTimeline(cluster: settings.cluster, id: members.header?.clusterId ?? 0), log)
        } catch { throw .failed("\(error)") }
    }

    private init(_ settings: Settings, _ client: Client, _ timeline: BackupTimeline, _ log: @escaping @Sendable (String) -> Void) {
        self.settings = settings
        self.client = client
        self.timeline = timeline
        self.log = log
        poller = BackupMemberPoller(client, settings, timeline, log: log)
        rollbackDetector = RollbackDetector(client, settings, timeline)
        let ownKey = AgeIdentity.generate()
        fullBackup = FullBackup(
            to: settings.backup.recipients.compactMap { AgeRecipient($0) }, ownKey: ownKey, settings.credentials,
            rateBytesMax: settings.backup.rateBytesMax)
        let space = StagingSpace { Int64(clamping: DiskSpace.freeBytes(settings.directory) ?? 0) - settings.bytesFree }
        self.space = space
        targets = settings.backup.targets.map { TargetState($0, TargetMaintainer(settings, $0, ownKey: ownKey, space)) }
        reportFile = BackupReportFile(settings)
    }

    private static var now: BackupTimestamp { BackupTimestamp(nanoseconds: Int64(Clock.wall())) }

    /// Deletes the files that a killed process may have left.
    package static func cleanUp(_ directory: String) {
        // An unreadable directory is reported later, by the code that writes there.
        for name in bestEffort({ try FileSystem.names(in: directory) }) ?? [] where name.hasPrefix(copies) {
            FileSystem.removeBestEffort(directory + "/" + name)
        }
        for name in ["/trial", replayDirectory] { TestRestore(binary: "", directory: directory + name).removeDirectory() }
    }

    // MARK: The loop

    package var hasTimelineEnded: Bool { poller.current.isReplaced }

    /// Runs until the task is cancelled or the cluster starts a new timeline. The loop never waits for a target, so one that
    /// hangs blocks neither this host nor the other targets.
    package func run() async {
        await withDiscardingTaskGroup { group in
            group.addTask { await self.report() }
            group.addTask { await self.trackRevisions() }
            while !Task.isCancelled && !poller.current.isReplaced {
                await poller.pollBeforeWork()
                reportFile.setElected(poller.isBackupHost)
                // Other hosts may have uploaded backups, so every host lists the targets itself.
                with(targets.filter(\.isFree), &group) { runner, place in
                    await runner.refresh(place)
                    await runner.recheckKeptRecord(place)
                }
                if poller.isBackupHost {
                    log("this host takes the backups of \(settings.cluster)")
                    await work(&group)
                } else {
                    for _ in 0..<Self.standbyPolls where !Task.isCancelled && !poller.isBackupHost && !poller.current.isReplaced {
                        let taker = poller.current.backupHost.map { "\($0) takes the backups" }
                        let reason = poller.current.isOutvoted ? "this host's clock differs from those of the others" : taker
                        reportFile.phase("standing by: \(reason ?? "no member is reachable")")
                        try? await Task.sleep(nanoseconds: Self.pollNanoseconds)
                        await poller.pollBeforeWork()
                    }
                }
            }
            group.cancelAll()
        }
        client.close()
    }

    /// No changes are uploaded between the loss of the backup host and the next poll.
    private static let pollNanoseconds: UInt64 = 2_000_000_000
    /// The number of polls between two listings of the targets while another host takes the backups.
    private static let standbyPolls = 150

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
        let tasks = targets.flatMap { place in
            [
                Task { await record(place) }, Task { await maintain(place) }, Task { await watchBase(place) },
                Task { await publish(place) }, Task { await watchRivals(place) },
            ]
        }
        defer {
            for task in tasks { task.cancel() }
            for place in targets { place.recorder.withLock { $0 = nil } }
        }
        var tick = 0
        while !Task.isCancelled && poller.isBackupHost {
            if tick % 5 == 0 { await pollAccessControl() }
            let free = targets.filter(\.isFree)
            if !free.isEmpty && !FileSystem.mayExist(settings.directory + "/" + Self.holdName) {
                // Just after a restore, the request belongs to the next timeline's runner.
                if FileSystem.mayExist(settings.directory + "/" + Self.requestFileName) { await poller.poll() }
                if poller.current.isReplaced { return }
                if let new = consumeRequest().map(Request.init) {
                    for place in targets { place.request.withLock { $0 = Request(number: new.number, pins: new.pins || $0?.pins == true) } }
                }
                let due = free.filter { $0.request.withLock { $0 != nil } || isDue($0) }
                if !due.isEmpty && !settings.isOutdated() { await backUp(due, &group) }
            }
            if tick % 2 == 1 { await poller.poll() }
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
        let settings = settings
        // The change recorder must not start until the target's last revision is known.
        place.chain.withLock { $0 = nil }
        do throws(ArchiveError) {
            let listing = try await place.thread.run { target throws(ArchiveError) in
                try BackupArchive(target, settings.credentials.trust).listing(of: settings.cluster, uid: settings.uid)
            }
            let (verified, chain) = (listing.bases(of: timeline).last, listing.chains(to: .newest, in: timeline).first)
            if let chain { try await rollbackDetector.compare(with: chain, in: place.thread) }
            try await rollbackDetector.check(place.thread)
            reportFile.update(place.name) { target in
                (target.taken, target.verified, target.hasCAKeys) = (verified?.name, verified?.name, verified?.hasCAKeys == true)
                target.snapshotBytes = verified?.snapshot.bytes ?? 0
                target.storedBytes = listing.sizes.values.reduce(0) { $0 + min(max(0, $1), 1 << 44) }
                (target.changesRevision, target.changesMoment, target.failure) = (chain?.reach.revision ?? 0, chain?.reach.moment, nil)
            }
            place.chain.withLock { $0 = chain }
        } catch { failed(place, error) }
    }

    /// Continues from what the target really has, so a damaged end is replaced from the cluster's history.
    private func record(_ place: TargetState) async {
        var isRolledBack = false
        while settings.backup.changesSeconds > 0, !Task.isCancelled {
            if isRolledBack {
                do throws(ArchiveError) {
                    try await rollbackDetector.noteRollback(in: place.changes)
                    isRolledBack = false
                    await refresh(place)
                } catch { reportFile.update(place.name) { $0.changesFailure = "\(error)" } }
            } else if let chain = place.chain.withLock({ $0 }) {
                // Before the first full backup there is nothing to continue from.
                do throws(ArchiveError) {
                    let end = try await place.changes.run { [settings] target throws(ArchiveError) in
                        try BackupArchive(target, settings.credentials.trust).reach(of: chain)
                    }
                    report(damage: end.damage.map(\.description), place)
                    var recorderSettings = ChangeRecorder.Settings(
                        .init(timeline, host: settings.host, coveyVersion: settings.coveyVersion), recipients: fullBackup.allRecipients,
                        settings.credentials, everySeconds: settings.backup.changesSeconds, endpoint: poller.current.own)
                    recorderSettings.confirmClock = { [poller] in await poller.confirmClock() }
                    let recorder = ChangeRecorder(client, place.changes, recorderSettings, poller.clock, after: end.point)
                    if Task.isCancelled { return }
                    place.recorder.withLock { $0 = recorder }
                    await recorder.run()
                    if Task.isCancelled { return }
                    place.recorder.withLock { $0 = nil }
                    isRolledBack = true
                } catch { reportFile.update(place.name) { $0.changesFailure = "\(error)" } }
            }
            // Cancellation ends the loop through its condition.
            try? await Task.sleep(nanoseconds: 500_000_000)
        }
    }

    /// Uploads each new cluster record. While the target has no usable backup of this timeline, its record is only compared.
    private func publish(_ place: TargetState) async {
        var done: (signed: [UInt8], wasWritten: Bool)?
        while !Task.isCancelled {
            var failure: String?
            let mayWrite = place.chain.withLock { $0 != nil }
            do {
                let signed = try settings.signedRecord()
                if signed != done?.signed || mayWrite && done?.wasWritten == false {
                    done = try await offer(signed, to: place, mayWrite: mayWrite) ? (signed, mayWrite) : nil
                }
            } catch {
                failure = "the cluster record cannot be uploaded: \(error)"
                done = nil
            }
            reportFile.update(place.name) { $0.recordFailure = failure }
            // Cancellation ends the loop through its condition.
            try? await Task.sleep(for: .seconds(done == nil ? 5 : 1))
        }
    }

    /// Returns false if the target keeps its own record, which is then reported.
    private func offer(_ signed: [UInt8], to place: TargetState, mayWrite: Bool) async throws -> Bool {
        let record = try settings.record(signed, timeline.id)
        let kept = try await place.changes.run { [settings, timeline, fullBackup] target throws(ArchiveError) in
            try record?.publish(
                of: timeline, in: BackupArchive(target, settings.credentials.trust), uid: settings.uid, to: fullBackup.recipients,
                settings.credentials, mayWrite: mayWrite)
        }
        reportFile.update(place.name) { $0.keptRecord = kept }
        return kept == nil
    }

    /// A host that no longer takes the backups goes on reporting the target's record until it has seen that there is no reason to.
    private func recheckKeptRecord(_ place: TargetState) async {
        guard reportFile.targetReport(place.name).keptRecord != nil, !poller.isBackupHost else { return }
        do {
            _ = try await offer(try settings.signedRecord(), to: place, mayWrite: false)
        } catch { log("\(place.name): cannot compare the cluster record: \(error)") }
    }

    /// Listing a target costs fees, so it is done after each backup, and otherwise at intervals that grow to five minutes.
    private func watchRivals(_ place: TargetState) async {
        var seconds = 15
        while !Task.isCancelled {
            let backup = reportFile.targetReport(place.name).verified
            do throws(ArchiveError) {
                let rival = try await place.maintainer.conflict(with: timeline)
                reportFile.update(place.name) { $0.rival = rival?.directory }
                if rival != nil { seconds = 30 }
            } catch { log("\(place.name): cannot check whether another cluster uses it: \(error)") }
            for _ in 0..<seconds where !Task.isCancelled && reportFile.targetReport(place.name).verified == backup {
                // Cancellation ends both loops through their conditions.
                try? await Task.sleep(for: .seconds(1))
            }
            seconds = min(2 * seconds, 300)
        }
    }

    private func maintain(_ place: TargetState) async {
        while !Task.isCancelled {
            // Cancellation ends the loop through its condition.
            try? await Task.sleep(nanoseconds: 200_000_000)
            guard let backup = place.unmaintained.withLock({ $0 }) else { continue }
            // The replay needs the changes up to the backup, which are uploaded a little later.
            let recorded = place.recorder.withLock { $0?.progress }.map {
                $0.continuousSince..<max($0.continuousSince, $0.point.revision + 1)
            }
            let isLate = Self.now.seconds > backup.taken.seconds + 60 + 2 * settings.backup.changesSeconds
            guard isLate || recorded.map({ $0.upperBound > backup.facts.revision }) != false else { continue }
            place.unmaintained.withLock { if $0 == backup { $0 = nil } }
            do throws(ArchiveError) {
                let damage = try await place.maintainer.run(after: backup, recorded: recorded ?? 0..<0) { [log] in
                    log("\(place.name): \($0)")
                }
                report(damage: damage, place)
                let kept = await place.maintainer.unauthenticatedFiles
                reportFile.update(place.name) { $0.unauthenticatedFiles = Int64(kept) }
            } catch { failed(place, error) }
        }
    }

    /// The changes are worth nothing without the newest full backup, so its presence is checked in every interval at first, and later
    /// every minute. Its content is read again after the first interval, and then as often as `rereadBytesPerSecond` allows.
    private func watchBase(_ place: TargetState) async {
        var (checked, reread) = (Int64(0), (name: BackupName?.none, at: Int64(0)))
        while !Task.isCancelled {
            // Cancellation ends the loop through its condition.
            try? await Task.sleep(for: .seconds(settings.backup.changesSeconds > 0 ? min(settings.backup.changesSeconds, 60) : 5))
            guard let chain = place.chain.withLock({ $0 }), case let base = chain.base, case .verified(let since) = base.state,
                case let now = Self.now.seconds, reportFile.targetReport(place.name).taken != nil,
                now < since.seconds + 60 || abs(now - checked) >= 60
            else { continue }
            checked = now
            let isDue = reread.name != base.name || abs(now - reread.at) >= base.stored.bytes / Self.rereadBytesPerSecond
            let rereads = isDue && now - since.seconds > settings.backup.changesSeconds
            if rereads { reread = (base.name, now) }
            do throws(ArchiveError) {
                let isPruned = try await place.thread.run { [settings] target throws(ArchiveError) in
                    let archive = BackupArchive(target, settings.credentials.trust)
                    do throws(ArchiveError) {
                        try archive.checkPresence(of: base)
                        if rereads { try archive.verifyFiles(of: base) }
                        return false
                    } catch {
                        guard try archive.listingIfPruned(chain, after: error)?.hasPruned(base) == true else { throw error }
                        return true
                    }
                }
                // Another host has taken backups while this worker was suspended.
                if isPruned { await refresh(place) }
            } catch {
                // The recorder reports a target that fails, and a newer backup may have replaced this one meanwhile.
                guard error.isDamage, place.chain.withLock({ $0?.base.name }) == base.name else { continue }
                report(damage: ["\(error)"], place)
                place.pause.withLock { $0 = now..<now + Self.retrySeconds }
                reportFile.update(place.name) { $0.taken = nil }
            }
        }
    }

    private func report(damage: [String], _ place: TargetState) {
        for text in damage.prefix(10) { log("\(place.name): \(text)") }
        if let first = damage.first { reportFile.update(place.name) { $0.damage = first } }
    }

    private func isDue(_ place: TargetState) -> Bool {
        let now = Self.now.seconds
        let last = settings.backup.schedule.last(until: now)
        if let pause = place.pause.withLock({ $0 }), pause.contains(now), (last ?? 0) <= pause.lowerBound { return false }
        guard let taken = reportFile.targetReport(place.name).taken, !BackupHealth.isOfWrongClock(taken.taken, now: Self.now) else {
            return true
        }
        if place.recorder.withLock({ $0?.progress.gap }) != nil { return true }
        // The changes are encrypted to the new keys already, so no single key could restore them.
        if let keys = place.chain.withLock({ $0?.base.recipients }), Set(keys) != Set(fullBackup.recipients.map(\.description)) {
            return true
        }
        if let current = access.withLock({ $0 }), let saved = place.chain.withLock({ $0?.base.facts }),
            current.revision > max(1, saved.authRevision) || current.revision == saved.authRevision && current.isEnabled && !saved.usesAuth
        {
            return true
        }
        return last.map { $0 > taken.taken.seconds } ?? false
    }

    /// If only full backups contain users and roles, a change of these needs a new one.
    private func pollAccessControl() async {
        access.withLock { $0 = nil }
        if targets.contains(where: { $0.recorder.withLock { $0?.progress.streamsAccessControl } == true }) { return }
        // A failure is retried.
        guard poller.current.hasAuthStatus, let response = try? await client.auth.status(AuthStatusRequest()) else { return }
        access.withLock { $0 = AccessControl(isEnabled: response.enabled, revision: Int64(clamping: response.authRevision)) }
    }

    /// Returns the content of the request, if there is one.
    private func consumeRequest() -> [UInt8]? {
        let path = settings.directory + "/" + Self.requestFileName
        // A request that cannot be removed is not served, because it would cause a backup every second.
        return bestEffort { () throws(SystemError) -> [UInt8]? in
            guard let request = try FileSystem.readIfExists(path), !settings.isOutdated() else { return nil }
            try FileSystem.remove(path)
            return request
        } ?? nil
    }

    // MARK: A full backup

    /// A copy of the store that is deleted with its last reference.
    private final class LocalCopy: Sendable {
        let path: String
        let reservation = Mutex<StagingSpace.Reservation?>(nil)
        init(_ directory: String) { path = "\(directory)/\(BackupRunner.copies)\(Hexadecimal.encode(SecureRandom.bytes(4))).db" }
        deinit { FileSystem.removeGradually(path) }
    }

    /// Returns after the test restore of the copy. The uploads continue in the background, independently for each target.
    private func backUp(_ due: [TargetState], _ group: inout DiscardingTaskGroup) async {
        for place in due { place.recorder.withLock { $0 }?.beginRun() }
        let requests = Dictionary(uniqueKeysWithValues: due.map { ($0.name, $0.request.withLock { exchange(&$0, with: nil) }) })
        let copy = LocalCopy(settings.directory)
        let staged: StagedSnapshot
        let verifier: VoterHashVerifier
        do throws(ArchiveError) { (staged, verifier) = try await stage(copy) } catch {
            // Only a copy that was begun has a reservation.
            let seconds = copy.reservation.withLock { $0 == nil } ? Self.earlyRetrySeconds : Self.retrySeconds
            for place in due { failed(place, error, retryingIn: seconds) }
            return reportPhase()
        }
        let testRestore = TestRestore(binary: settings.binary, directory: settings.directory + "/trial")
        let verdict = Task { await testRestore.difference(of: staged.path, from: staged.facts) }
        with(due, &group) { work, place in
            do throws(ArchiveError) {
                let manifest = try await work.send(staged, verifier, place)
                await work.finalize(place, manifest, requests[place.name] ?? nil, await verdict.value)
            } catch { work.failed(place, error) }
            work.reportPhase(done: place)
            withExtendedLifetime(copy) {}
        }
        reportPhase()
        _ = await verdict.value
        copy.reservation.withLock { $0?.finishWriting() }
    }

    private func reportPhase(done: TargetState? = nil) {
        let busy = targets.filter { !$0.isFree && $0 !== done }.map(\.name)
        reportFile.phase(busy.isEmpty ? "idle" : "uploading to \(busy.joined(separator: ", ")) and running a test restore")
    }

    private func reserveSpace() async throws(ArchiveError) -> StagingSpace.Reservation {
        let local = CallOptions(endpoint: try await poller.source().endpoint)
        let bytes: Int64
        do { bytes = try await 2 * client.maintenance.status(StatusRequest(), local).dbSizeInUse } catch { throw .failed("\(error)") }
        if let reservation = await space.reserve(bytes, timeout: .zero) { return reservation }
        reportFile.phase("waiting for the previous backup to free its space in \(settings.directory)")
        if let reservation = await space.reserve(bytes) { return reservation }
        throw .failed("the previous backup still occupies the space that this one needs in \(settings.directory)")
    }

    private func stage(_ copy: LocalCopy) async throws(ArchiveError) -> (StagedSnapshot, VoterHashVerifier) {
        let (path, reservation) = (copy.path, try await reserveSpace())
        copy.reservation.withLock { $0 = reservation }
        reportFile.phase("copying the store of \(settings.host)")
        let (own, voters) = try await poller.source()
        for isRetry in [false, true] {
            do { return try await stage(path, from: own, comparedWith: voters, isRetry: isRetry) } catch {
                guard error as? VoterHashVerifier.Failure == .compacted else { throw error as? ArchiveError ?? .failed("\(error)") }
            }
            log("discarding the copy of \(settings.host)'s store: its revision was compacted before the members could hash it")
            FileSystem.removeGradually(path)
        }
        throw .failed("the cluster compacts faster than its store can be hashed")
    }

    /// A copy's revision is known only at its end, when a long copy has been overtaken by a compaction: Kubernetes keeps five minutes of
    /// history. The members are then hashed during the copy, at the revision just before it.
    private func stage(_ path: String, from own: String, comparedWith voters: [String], isRetry: Bool) async throws
        -> (StagedSnapshot, VoterHashVerifier)
    {
        let status = try await client.maintenance.status(StatusRequest(), CallOptions(endpoint: own))
        let (client, bytes, rate) = (client, status.dbSize, settings.backup.rateBytesMax)
        let (isLong, before) = (isRetry || bytes / rate >= 30, status.header?.revision ?? 0)
        async let early = isLong ? VoterHashVerifier.collect(client, voters, revision: before, storeBytes: bytes) : nil
        var staged = try await StagedSnapshot.take(client, own, to: path, rateBytesMax: rate, leavesFree: settings.bytesFree) {
            reportFile.phase("copying the store of \(settings.host): \($0)")
        }
        // A store may not record entries that change nothing, but the copy must not seem older than the changes before it.
        staged.facts.index = max(staged.facts.index, status.raftAppliedIndex)
        reportFile.phase("waiting for the members' hashes")
        var found: VoterHashVerifier?
        // Unless the members differ, the hash after the copy may still succeed.
        do { found = try await early } catch {
            if case .differ? = error as? VoterHashVerifier.Failure { throw error }
            log("the hash during the copy failed, and is repeated: \(error)")
        }
        let verifier: VoterHashVerifier
        if let found, found.revision <= staged.facts.revision, found.compactRevision >= staged.facts.compactRevision {
            verifier = found
        } else {
            verifier = try await VoterHashVerifier.collect(client, voters, revision: staged.facts.revision, storeBytes: bytes)
        }
        // After a write, etcd has only its cached hash for the revision of a compaction, which is from before that compaction.
        if verifier.compactRevision < staged.facts.compactRevision { throw VoterHashVerifier.Failure.compacted }
        (staged.facts.hashKV, staged.facts.keys) = (verifier.hash, verifier.keys)
        staged.facts.hashRevision = verifier.revision == staged.facts.revision ? nil : verifier.revision
        // Record the compaction revision too, because the hash depends on it.
        staged.facts.compactRevision = verifier.compactRevision
        staged.isClockUnconfirmed = await !poller.confirmClock()
        if poller.clock.isSpoiled { throw ArchiveError.failed("the clock of \(settings.host) was wrong during the backup") }
        return (staged, verifier)
    }

    private func send(
        _ staged: StagedSnapshot, _ verifier: VoterHashVerifier, _ place: TargetState
    ) async throws(ArchiveError) -> BackupManifest {
        let (backup, timeline, settings) = (fullBackup, timeline, settings)
        let streamsAccessControl = place.recorder.withLock { $0?.progress.streamsAccessControl } == true
        let source = poller.current.own
        let version = (try? await client.maintenance.status(StatusRequest(), CallOptions(endpoint: source)))?.version ?? ""
        let isFirst = place.chain.withLock { $0 == nil }
        try await rollbackDetector.check(place.thread)
        let manifest = try await place.thread.run { target throws(ArchiveError) in
            if isFirst { try BackupArchive(target, settings.credentials.trust).checkIsFree(for: settings.cluster, uid: settings.uid) }
            let manifest = try backup.take(staged, in: timeline, into: target, host: settings.host, operatorFiles: settings.operatorFiles())
            {
                let origin = settings.origin(timeline.id)
                ($0.uid, $0.timelineStarted, $0.branch) = (settings.uid, origin?.started, origin?.branch)
                ($0.verifiedBy, $0.streamsAccessControl) = (verifier.endpoints, streamsAccessControl)
                ($0.serverVersion, $0.coveyVersion) = (version, settings.coveyVersion)
                ($0.inventoryDigest, $0.inventoryGeneration) = (settings.inventoryDigest, settings.inventoryGeneration)
            }
            do throws(ArchiveError) { try backup.readBack(manifest, from: target) } catch {
                // The backup stays, marked as suspect.
                var suspect = manifest
                suspect.state = .suspect("\(error)")
                try? backup.write(suspect, target)
                throw error
            }
            return manifest
        }
        reportFile.update(place.name) { ($0.taken, $0.storedBytes) = (manifest.name, $0.storedBytes + manifest.stored.bytes) }
        return manifest
    }

    private func finalize(_ place: TargetState, _ taken: BackupManifest, _ request: Request?, _ problem: String?) async {
        var manifest = taken
        manifest.state = problem.map { .suspect($0) } ?? .verified(Self.now)
        do throws(ArchiveError) {
            try await place.thread.run { [manifest, fullBackup] target throws(ArchiveError) in
                if request?.pins == true { try onTarget { () throws(TargetError) in try target.writeAll(manifest.name.pin, []) } }
                try fullBackup.write(manifest, target)
            }
            if let problem { throw .failed("backup \(manifest.name.short) is suspect: \(problem)") }
        } catch { return failed(place, error) }
        let verified = manifest
        place.pause.withLock { $0 = nil }
        place.recorder.withLock { $0 }?.closeGap(with: verified)
        place.chain.withLock { $0 = RestoreChain(.newest, base: verified, runs: []) }
        reportFile.update(place.name) { target in
            (target.verified, target.hasCAKeys, target.failure, target.damage) = (verified.name, verified.hasCAKeys, nil, nil)
            target.snapshotBytes = verified.snapshot.bytes
            target.request = request?.number ?? target.request
            target.changesRevision = max(target.changesRevision, verified.facts.revision)
        }
        place.unmaintained.withLock { $0 = verified }
        log(
            "backup \(verified.name.short) of \(settings.cluster) is in \(place.name), verified: revision \(verified.facts.revision), "
                + "\(verified.facts.keys) keys, \(verified.stored.bytes) bytes")
    }

    private func failed(_ place: TargetState, _ error: ArchiveError, retryingIn seconds: Int64 = retrySeconds) {
        let text = "\(error)"
        let now = Self.now.seconds
        place.pause.withLock { $0 = now..<now + seconds }
        reportFile.update(place.name) { ($0.failure, $0.failures) = (text, $0.failures + 1) }
        log("backup of \(settings.cluster) to \(place.name) failed: \(text)")
    }

    /// Writes the report at regular intervals, independently of slow work.
    private func report() async {
        for second in 1... {
            guard !Task.isCancelled else { return }
            writeReport()
            // The allocator would keep the buffers of a backup until the next one.
            if second % 30 == 0 { CurrentProcess.releaseFreeHeap() }
            try? await Task.sleep(nanoseconds: 1_000_000_000)
        }
    }

    private func writeReport() {
        for place in targets {
            guard let recorder = place.recorder.withLock({ $0 }) else { continue }
            let progress = recorder.progress
            report(damage: [recorder.takeDamage()].compactMap { $0 }, place)
            reportFile.update(place.name) { target in
                target.changesRevision = max(target.verified?.revision ?? 0, progress.point.revision)
                (target.changesMoment, target.changesFailure) = (progress.point.moment, progress.uploadFailure ?? progress.readFailure)
            }
        }
        reportFile.write()
    }
}
