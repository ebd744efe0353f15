// Backup rules: schedules, file names, retention, and the selection of files for a restore.

import BackupModel
import JSON
import Primitives
import Testing

private func at(_ text: String) -> BackupTimestamp { BackupTimestamp.parse(text)! }

@Suite struct ScheduleTests {
    struct Case: Sendable, CustomStringConvertible {
        var schedule: String
        var after: String
        var next: String
        init(_ schedule: String, _ after: String, _ next: String) { (self.schedule, self.after, self.next) = (schedule, after, next) }
        var description: String { "\(schedule) after \(after)" }
    }

    /// The expected values come from `systemd-analyze calendar --base-time`.
    static let cases = [
        Case("hourly", "2026-12-18T14:03:20Z", "2026-12-18T15:00:00Z"),
        Case("*-*-* *:00/30", "2026-12-18T14:03:20Z", "2026-12-18T14:30:00Z"),
        Case("*-*-* *:00/30", "2026-12-18T14:30:00Z", "2026-12-18T15:00:00Z"),
        Case("02:15", "2026-12-31T02:15:00Z", "2027-01-01T02:15:00Z"),
        Case("Mon..Fri 01:30 UTC", "2026-12-18T14:03:20Z", "2026-12-21T01:30:00Z"),
        Case("Sat..Mon *-*-* 00:00", "2026-12-20T00:00:00Z", "2026-12-21T00:00:00Z"),
        Case("*-02-29 12:00", "2026-12-18T00:00:00Z", "2028-02-29T12:00:00Z"),
        Case("monthly", "2026-12-18T00:00:00Z", "2027-01-01T00:00:00Z"),
        Case("8..18/4:05", "2026-12-18T12:05:00Z", "2026-12-18T16:05:00Z"),
        Case("2027-*-1,15 6:00:30", "2026-12-18T00:00:00Z", "2027-01-01T06:00:30Z"),
    ]

    @Test(arguments: cases) func `the next run matches systemd`(_ example: Case) throws {
        let schedule = try BackupSchedule(example.schedule)
        let next = try #require(schedule.next(after: at(example.after).seconds))
        #expect("\(BackupTimestamp(seconds: next))" == example.next)
        #expect(schedule.last(until: next) == next)
        #expect(schedule.last(until: next - 1) ?? 0 <= at(example.after).seconds)
    }

    @Test(
        arguments: [
            ("", "nothing is not part of a schedule; for example: hourly, or *-*-* *:00/30"),
            ("now and then", "\"now\" is not a day of the week; write Mon, Tue, Wed, Thu, Fri, Sat or Sun"),
            ("25:00", "\"25\" is not a valid hour; allowed: 0 to 23, *, a..b, a/step"),
            ("02:00 Europe/Berlin", "Europe/Berlin is a time zone; schedules are in UTC, so that all hosts agree"),
            ("*-02-30 01:00", "that date does not exist"),
            ("*:*:0/10", "backups cannot run more than once a minute; changes between backups are saved continuously"),
            ("*-*~1", "days counted from the end of a month (~) are not supported"),
        ]) func `an invalid schedule is rejected with the reason`(_ text: String, _ why: String)
    {
        #expect(throws: BackupSchedule.ParseError.self) { try BackupSchedule(text) }
        do { _ = try BackupSchedule(text) } catch { #expect("\(error)" == why) }
    }
}

@Suite struct MomentTests {
    @Test(
        arguments: [
            ("2026-12-18T14:03:20Z", "2026-12-18T14:03:20Z"), ("2026-12-18 15:03:20.250+01:00", "2026-12-18T14:03:20.25Z"),
            ("2000-02-29T00:00:00-00:30", "2000-02-29T00:30:00Z"),
        ]) func `RFC 3339 times are parsed`(_ text: String, _ shown: String) throws
    {
        let moment = try #require(BackupTimestamp.parse(text))
        #expect("\(moment)" == shown)
        #expect(BackupTimestamp.parse(compact: moment.compact)?.seconds == moment.seconds)
    }

    @Test(arguments: [
        "9999-01-01T00:00:00Z", "2026-12-18", "2026-12-18T14:03:20", "2026-02-29T00:00:00Z", "2026-12-18T24:00:00Z", "yesterday",
    ])
    func `invalid times and times without a zone are rejected`(_ text: String) { #expect(BackupTimestamp.parse(text) == nil) }
}

private let timeline = BackupTimeline(cluster: "main", id: 0x4f1c_9a0b_7d2e_6c35)

private func manifest(_ revision: Int64, _ taken: String, _ state: BackupManifest.State? = nil, in timeline: BackupTimeline = timeline)
    -> BackupManifest
{
    let stored = BackupManifest.StoredFile(bytes: 10, sha256: String(repeating: "ab", count: 32))
    var manifest = BackupManifest(
        BackupName(timeline, revision: revision, taken: at(taken)), SnapshotSummary(revision: revision, compactRevision: 1), stored: stored,
        snapshot: stored, recipients: ["age1x"], host: "kv1")
    manifest.state = state ?? .verified(at(taken))
    return manifest
}

private func segment(
    _ revisions: ClosedRange<Int64>, _ written: String, run: String = "0a", _ number: Int64 = 0, in timeline: BackupTimeline = timeline
) -> ChangeFileName {
    ChangeFileName(
        timeline, first: revisions.lowerBound, last: revisions.upperBound, complete: at(written), .signed(run: run, number...number))
}

private func listing(_ manifests: [BackupManifest], _ files: [ChangeFileName] = []) -> BackupListing {
    var listing = BackupListing()
    (listing.manifests, listing.changeFiles) = (manifests, files)
    return listing
}

/// The first backup after a restore to revision 15.
private let child: BackupManifest = {
    var backup = manifest(1000, "2026-12-18T14:10:00Z", in: BackupTimeline(cluster: "main", id: 2))
    (backup.branch, backup.timelineStarted) = (.init(parent: timeline.id, revision: 15), at("2026-12-18T14:09:00Z"))
    return backup
}()

@Suite struct NamesTests {
    @Test func `file names round-trip and sort by revision`() {
        let backup = BackupName(timeline, revision: 918_204, taken: at("2026-12-18T14:00:00.7Z"))
        #expect(backup.manifest == "main/4f1c9a0b7d2e6c35/full/0000000000000918204-20261218T140000Z.json")
        #expect(BackupObjectName(backup.manifest) == .manifest(backup))
        #expect(BackupObjectName(backup.snapshot(isEncrypted: true)) == .snapshot(backup, isEncrypted: true))
        #expect(BackupObjectName(backup.operatorBundle(isEncrypted: false)) == .operatorBundle(backup, isEncrypted: false))
        let changes = segment(918_205...918_777, "2026-12-18T14:00:05Z")
        #expect(BackupObjectName("\(changes)") == .changes(changes))
        #expect(BackupObjectName(timeline.heartbeatPath) == .heartbeat(timeline))
        #expect(backup.manifest < BackupName(timeline, revision: 1_000_000, taken: at("2026-12-18T13:00:00Z")).manifest)
    }

    @Test(
        arguments: [
            "main/4f1c9a0b7d2e6c35/full/918204-20261218T140000Z.json", "main/x/full/0000000000000918204-20261218T140000Z.json", "notes.txt",
            "main/4f1c9a0b7d2e6c35/changes/0000000000000000009-0000000000000000007-20261218T140000Z.zst", "a/b/c/d/e",
        ]) func `unrelated file names are ignored`(_ name: String)
    { #expect(BackupObjectName(name) == nil) }

    @Test func `a manifest round-trips`() throws {
        var written = manifest(918_204, "2026-12-18T14:00:00Z", .suspect("it differs"))
        written.facts.hashKV = 0x5d0a_77c1
        (written.facts.keys, written.facts.records, written.facts.usesAuth) = (7, 9, true)
        written.operatorBundle = written.stored
        (written.verifiedBy, written.uid, written.branch, written.hasCAKeys) = (["https://kv1:2379"], "uid", child.branch, true)
        #expect(try BackupManifest(written.json, of: written.name) == written)
        let other = BackupName(timeline, revision: 918_205, taken: written.name.taken)
        #expect(throws: BackupManifest.ParseError.self) { try BackupManifest(written.json, of: other) }
    }

    @Test func `a bundle round-trips, and corrupt or unsafe archives are rejected`() throws {
        let files = [
            OperatorBundleFile("inventory.yaml", Array("metadata: {name: main}\n".utf8)),
            OperatorBundleFile("ca/peer.key", mode: 0o400, []),
        ]
        let archive = OperatorBundleFile.write(files, at: at("2026-12-18T14:00:00Z"))
        #expect(OperatorBundleFile.read(archive) == files)
        var damaged = archive
        damaged[3] ^= 1
        #expect(OperatorBundleFile.read(damaged) == nil)
        #expect(OperatorBundleFile.read(OperatorBundleFile.write([OperatorBundleFile("../x", [])], at: at("2026-12-18T14:00:00Z"))) == nil)
    }
}

@Suite struct RetentionTests {
    private let retention = RetentionPolicy(hourly: 2, daily: 2, monthly: 1, pointInTimeSeconds: 3600)
    private let now = at("2026-12-18T14:30:00Z")

    private func verdict(_ listing: BackupListing, _ policy: RetentionPolicy? = nil) -> RetentionPolicy.Verdict {
        (policy ?? retention).removable(listing, in: [timeline, child.name.timeline], now: now)
    }

    private func removed(_ manifests: [BackupManifest]) -> [Int64] { verdict(listing(manifests)).backups.map(\.revision) }

    @Test func `the newest of each hour, day and month stays`() {
        let all = [
            manifest(1, "2026-11-01T00:00:00Z"), manifest(2, "2026-12-16T10:00:00Z"), manifest(3, "2026-12-17T10:00:00Z"),
            manifest(4, "2026-12-17T11:00:00Z"), manifest(5, "2026-12-18T12:00:00Z"), manifest(6, "2026-12-18T13:00:00Z"),
            manifest(7, "2026-12-18T13:30:00Z"), manifest(8, "2026-12-18T14:00:00Z"),
        ]
        // 7 and 8 are the last two hourly backups, 8 and 4 the last two daily ones; 7 is also the base of the recovery window.
        #expect(removed(all) == [1, 2, 3, 5, 6])
    }

    @Test func `the newest verified backup stays whatever its age, and nothing is pruned before there is one`() {
        let none = [manifest(1, "2026-12-01T00:00:00Z", .taken), manifest(2, "2026-12-18T14:00:00Z", .taken)]
        #expect(removed(none) == [])
        let old = [manifest(1, "2025-01-01T00:00:00Z")] + (2...9).map { manifest($0, "2026-12-18T0\($0):00:00Z", .taken) }
        #expect(removed(old).contains(1) == false)
    }

    @Test func `nothing is pruned after a suspect backup`() {
        let all = [
            manifest(1, "2026-12-16T10:00:00Z"), manifest(2, "2026-12-16T11:00:00Z"), manifest(3, "2026-12-18T14:00:00Z", .suspect("x")),
        ]
        let verdict = verdict(listing(all))
        #expect(verdict.backups.isEmpty && verdict.refusal?.contains("suspect") == true)
    }

    @Test func `segments are kept for the point-in-time recovery window`() {
        let all = [manifest(10, "2026-12-18T12:00:00Z"), manifest(20, "2026-12-18T13:00:00Z"), manifest(30, "2026-12-18T14:00:00Z")]
        let segments = [segment(11...20, "2026-12-18T12:30:00Z"), segment(21...25, "2026-12-18T13:10:00Z", run: "0b")]
        // The recovery window starts at 13:30, which needs the backup of 13:00 and the segments after it.
        #expect(verdict(listing(all, segments)).changeFiles == [segments[0]])
    }

    @Test func `a clock that jumps ahead takes only a day from the window`() {
        let week = RetentionPolicy(hourly: 0, daily: 0, monthly: 0, pointInTimeSeconds: 7 * 86_400)
        let daily = (10...18).map { manifest($0, "2026-12-\($0)T14:00:00Z") }
        #expect(week.pruningTime(listing(daily), now: now) == now)
        let ahead = listing(daily + [manifest(19, "2026-12-28T14:00:00Z")])
        #expect(week.pruningTime(ahead, now: at("2026-12-28T14:00:10Z")) == at("2026-12-19T15:00:10Z"))
        #expect(week.pruningTime(ahead, now: now) == now)
        let old = listing([manifest(1, "2025-01-01T00:00:00Z")] + daily)
        #expect(week.pruningTime(old, now: now) == now, "a pause before the window is irrelevant")
    }

    @Test func `the first backup after a clock was set back stays, because no restore to a time gets past the later timestamps`() {
        let windowOnly = RetentionPolicy(hourly: 0, daily: 0, monthly: 0, pointInTimeSeconds: 3600)
        let all = [(10, "13:00"), (20, "13:40"), (30, "13:50"), (40, "14:00")].map { manifest($0, "2026-12-18T\($1):00Z") }
        let segments = [segment(11...19, "2026-12-18T16:00:00Z"), segment(20...45, "2026-12-18T14:10:00Z", run: "0b")]
        #expect(verdict(listing(all, segments), windowOnly).backups.map(\.revision) == [30])
    }

    @Test func `backups and changes of one revision are ordered by their Raft index, whatever the clock said`() {
        var ahead = manifest(10, "2026-12-18T16:00:00Z")
        ahead.facts.index = 20
        var changes = segment(11...11, "2026-12-18T14:00:00Z")
        changes.last = 10
        changes.index = 21
        let chain = listing([ahead], [changes]).chains(to: .newest, in: timeline).first
        #expect(chain?.runs.flatMap(\.files) == [changes] && chain?.promised.index == 21)

        var corrected = manifest(10, "2026-12-18T14:05:00Z")
        corrected.facts.index = 21
        let both = listing([ahead, corrected], [changes])
        #expect(both.bases(of: timeline) == [ahead, corrected])
        let newestOnly = RetentionPolicy(hourly: 0, daily: 0, monthly: 0, pointInTimeSeconds: 1)
        #expect(!verdict(both, newestOnly).backups.contains(corrected.name))
    }

    @Test func `a backup with a future time neither stops the window nor makes the next timeline look like a copy`() {
        let future = manifest(10, "2026-12-28T10:00:00Z")
        let later = [manifest(20, "2026-12-18T11:00:00Z"), manifest(30, "2026-12-18T14:00:00Z")]
        let (expired, kept) = (segment(11...19, "2026-12-18T10:59:00Z"), segment(20...30, "2026-12-18T14:00:00Z", run: "0b"))
        let before = listing([future] + later, [expired, kept])
        let windowOnly = RetentionPolicy(hourly: 0, daily: 0, monthly: 0, pointInTimeSeconds: 3600)
        #expect(verdict(before, windowOnly).changeFiles == [expired])
        #expect(verdict(listing([future, later[1]], [expired, kept]), windowOnly).changeFiles == [])

        let after = listing([manifest(5, "2026-12-18T09:00:00Z"), future] + later + [child], [expired, kept])
        #expect(TimelineActivity([after]).rivals(of: child.name.timeline) == [])
        #expect(after.hasAdvanced(since: before) && !before.hasAdvanced(since: after))
    }

    @Test func `a backup with too early a time does not expire the changes before it`() {
        let all = [manifest(10, "2026-12-18T13:00:00Z"), manifest(20, "2026-12-18T14:00:00Z"), manifest(30, "2026-12-10T14:10:00Z")]
        #expect(verdict(listing(all, [segment(11...25, "2026-12-18T14:05:00Z")])).changeFiles == [])
    }

    @Test func `the first backup for a new key stays, so that later moments do not need the old one`() {
        let windowOnly = RetentionPolicy(hourly: 0, daily: 0, monthly: 0, pointInTimeSeconds: 3600)
        var all = [(10, "13:00"), (20, "13:40"), (30, "13:50"), (40, "14:00")].map { manifest($0, "2026-12-18T\($1):00Z") }
        let segments = [segment(11...45, "2026-12-18T14:10:00Z")]
        #expect(verdict(listing(all, segments), windowOnly).backups.map(\.revision) == [20, 30])
        for index in 1...3 { all[index].recipients = ["age1y"] }
        #expect(verdict(listing(all, segments), windowOnly).backups.map(\.revision) == [30])
    }

    @Test func `without changes, the last backup before a restore stays within the window`() {
        let all = [manifest(10, "2026-12-18T13:00:00Z"), manifest(20, "2026-12-18T14:05:00Z"), child]
        #expect(removed(all) == [])
    }

    @Test func `the window spans timelines, and keeps pinned backups and those after a gap`() {
        let windowOnly = RetentionPolicy(hourly: 0, daily: 0, monthly: 0, pointInTimeSeconds: 3600)
        let times = [(1, "09:00"), (2, "10:00"), (10, "13:00"), (20, "13:40"), (30, "13:50")] as [(Int64, String)]
        var all = listing(times.map { manifest($0, "2026-12-18T\($1):00Z") } + [child], [segment(11...25, "2026-12-18T13:45:00Z")])
        all.pinned = [all.manifests[0].name]
        #expect(verdict(all, windowOnly) == .init(backups: [all.manifests[1].name, all.manifests[3].name]))

        let later = windowOnly.removable(all, in: [timeline, child.name.timeline], now: at("2026-12-19T00:00:00Z"))
        #expect(later.backups.map(\.revision) == [2, 10, 20, 30] && later.changeFiles == all.changeFiles)
    }
}

@Suite struct ClockComparisonTests {
    /// This host, a, is at 1000 s, and the requests take `seconds`.
    private func comparison(_ clocks: [String: Int64], seconds: Int64 = 0) -> ClockComparison {
        let offsets = clocks.compactMapValues {
            ClockComparison.offset(
                ofSecond: $0, requested: BackupTimestamp(seconds: 1000), received: BackupTimestamp(seconds: 1000 + seconds))
        }
        return ClockComparison(of: "a", with: offsets)
    }

    @Test(arguments: [(Int64(1001), Int64(998), ""), (1070, 1071, "a"), (990, 990, "a"), (1000, 5000, "c"), (900, 1100, "bc")])
    func `a clock is outvoted by a majority on one side of it`(b: Int64, c: Int64, outvoted: String) {
        #expect(["a", "b", "c"].filter(comparison(["b": b, "c": c]).isOutvoted).joined() == outvoted)
    }

    @Test func `neither a slow response nor a single other host outvotes a clock`() {
        #expect(!comparison(["b": 1009, "c": 1009], seconds: 9).isOutvoted("a"))
        #expect(!comparison(["b": 1070]).isOutvoted("a") && !comparison(["b": 1070]).isConclusive && comparison(["b": 1000]).isConclusive)
    }

    @Test func `one member cannot date revisions that do not exist yet`() {
        #expect(RevisionClock.confirmed([14, 9000, 15]) == 15 && RevisionClock.confirmed([9000]) == nil)
    }
}

@Suite struct HealthTests {
    @Test func `one missed backup is degraded, two are at risk`() throws {
        let schedule = try BackupSchedule("hourly")
        func level(_ verified: String?, _ now: String, bytes: Int64 = 0) -> BackupHealth.Level {
            BackupHealth(schedule, verified: verified.map(at), since: at("2026-12-18T00:00:00Z"), now: at(now), storeBytes: bytes).level
        }
        #expect(level("2026-12-18T12:00:03Z", "2026-12-18T13:29:00Z") == .good)
        #expect(level("2026-12-18T12:00:03Z", "2026-12-18T13:31:00Z") == .missedOne)
        #expect(level("2026-12-18T12:00:03Z", "2026-12-18T14:31:00Z") == .missedTwo)
        #expect(level("2026-12-18T12:00:03Z", "2026-12-18T13:59:00Z", bytes: 50 << 30) == .good)
        #expect(level(nil, "2026-12-18T00:59:00Z") == .good)
        #expect(level(nil, "2026-12-18T02:31:00Z") == .missedTwo)
        // Taken on a host whose clock was a year ahead.
        #expect(level("2027-12-18T12:00:03Z", "2026-12-18T02:31:00Z") == .missedTwo)
    }
}

@Suite struct ChainTests {
    private let backups = [manifest(10, "2026-12-18T12:00:00Z"), manifest(20, "2026-12-18T13:00:00Z", .taken)]
    private let segments = [
        segment(9...14, "2026-12-18T12:00:05Z"), segment(13...17, "2026-12-18T12:10:00Z", run: "0b"),
        segment(18...25, "2026-12-18T13:30:00Z", run: "0b", 1), segment(30...31, "2026-12-18T14:00:00Z", run: "0b", 3),
    ]

    @Test func `changes are followed from the newest verified backup to the first gap`() throws {
        let newest = try #require(listing(backups, segments).chains(to: .newest, in: timeline).first)
        #expect(newest.base.facts.revision == 10 && newest.reach.revision == 25 && newest.promised.revision == 31)
        #expect(listing(backups, segments).chains(to: .revision(9), in: timeline).isEmpty)
    }

    @Test func `a gap divides the periods that can be restored`() {
        let periods = listing(backups + [manifest(40, "2026-12-18T15:00:00Z")], segments).periods(of: timeline)
        #expect(periods.map { [$0.from.revision, $0.to.revision] } == [[10, 25], [40, 40]])
    }

    @Test func `a time or a revision selects the timeline that had it`() {
        let history = TimelineHistory([child] + backups)
        #expect(history.tree.map(\.depth) == [0, 1] && history.timeline(at: .newest) == child.name.timeline)
        #expect(history.timeline(at: .revision(25)) == timeline && history.timeline(at: .revision(1001)) == child.name.timeline)
        #expect(history.timeline(at: .moment(at("2026-12-18T14:08:59Z"))) == timeline)
        #expect(history.timeline(at: .moment(at("2026-12-18T14:11:00Z"))) == child.name.timeline)
    }

    @Test func `unauthenticated manifests neither reorder timelines nor displace backups`() {
        var (old, new) = (manifest(1, "2026-12-18T14:20:00Z"), manifest(1, "2026-12-18T01:00:00Z", in: child.name.timeline))
        (old.branch, new.branch) = (.init(parent: child.name.timeline.id, revision: 1), nil)
        #expect(
            TimelineHistory(backups + [child], unauthenticated: [old, new]).entries.map(\.timeline) == [timeline, child.name.timeline])

        var all = listing([backups[0]], segments)
        all.rejected = [manifest(5, "2026-12-01T00:00:00Z"), manifest(99, "2026-12-18T14:00:01Z")].map { .init($0, reason: "") }
        let policy = RetentionPolicy(hourly: 1, daily: 0, monthly: 0, pointInTimeSeconds: 0)
        #expect(policy.removable(all, in: [timeline], now: at("2026-12-18T15:00:00Z")) == .init())
    }

    @Test func `the backups of another cluster with the same name are left out`() {
        var (own, other) = (backups[0], child)
        (own.uid, other.uid) = ("own", "other")
        var both = listing([own, other], segments + [segment(1001...1002, "2026-12-18T15:00:00Z", in: other.name.timeline)])
        both.keep(uid: "own")
        #expect(both.manifests == [own] && both.changeFiles == segments && both.otherClusters == ["other"])
    }
}

@Suite struct RevisionClockTests {
    @Test func `a revision gets the time at which it was first observed`() {
        var clock = RevisionClock()
        let now = BackupTimestamp(seconds: 9000)
        #expect(clock.moment(of: 5, now: now) == now)
        for (revision, second) in [(70, 1), (70, 2), (75, 3), (74, 4)] as [(Int64, Int64)] {
            clock.record(revision, at: BackupTimestamp(seconds: second))
        }
        #expect([60, 70, 71, 75].map { clock.moment(of: $0, now: now).seconds } == [1, 1, 3, 3])
        #expect(clock.moment(of: 76, now: now) == now)
    }

    @Test func `a full clock keeps its newer half`() {
        var clock = RevisionClock()
        for second in 1...Int64(RevisionClock.samplesMax) + 1 { clock.record(second, at: BackupTimestamp(seconds: second)) }
        let last = Int64(RevisionClock.samplesMax) + 1
        #expect(clock.moment(of: last, now: BackupTimestamp(seconds: last + 9)).seconds == last)
        #expect(clock.moment(of: 1, now: BackupTimestamp(seconds: last + 9)).seconds == Int64(RevisionClock.samplesMax) / 2 + 1)
    }
}

@Suite struct BackupHostElectionTests {
    private func member(_ name: String, leads: Bool = false, isUp: Bool = true) -> BackupHostElection.Member {
        BackupHostElection.Member(name: name, isLeader: leads, isUp: isUp)
    }

    @Test func `the first follower that is up takes the backups, the leader when there is no other`() {
        #expect(BackupHostElection.host([member("b"), member("c"), member("a", leads: true)]) == "b")
        #expect(BackupHostElection.host([member("b", isUp: false), member("c"), member("a", leads: true)]) == "c")
        #expect(BackupHostElection.host([member("b", isUp: false), member("a", leads: true)]) == "a")
        #expect(BackupHostElection.host([member("a", isUp: false)]) == nil)
    }

    @Test func `a host whose worker has failed is passed over`() {
        let members = [member("b"), member("c"), member("a", leads: true)]
        #expect(BackupHostElection.host(members, failedWorkers: ["b"]) == "c")
        #expect(BackupHostElection.host(members, failedWorkers: ["b", "c"]) == "a")
    }

    @Test func `a report round-trips`() throws {
        var report = BackupReport(cluster: "main", since: at("2026-12-18T14:00:00Z"), written: at("2026-12-18T14:05:00.5Z"))
        (report.isTaking, report.isEncrypted, report.phase) = (true, false, "idle")
        var target = BackupReport.Target(name: "near")
        target.verified = BackupName(timeline, revision: 7, taken: at("2026-12-18T14:00:00Z"))
        (target.failure, target.changesFailure, target.failures) = ("full", "cut off", 2)
        report.targets = [target, BackupReport.Target(name: "far")]
        #expect(BackupReport(Array(report.json.text().utf8)) == report)
        #expect(BackupReport(Array("{}".utf8)) == nil)
    }
}
