// `covey restore`: continues a cluster from a backup, on its old hosts or on new ones. Their old data is quarantined.

import Advice
import AgentProtocol
import BackupModel
import CLI
import CoveyClient
import Crypto
import Formats
import IO
import JSON
import Linux
import Operations
import Primitives
import RecoveryModel
import Rules

extension CommonOptions {
    /// The options for restoring a whole cluster.
    static let restoring =
        standard + [
            yes, exclude, catchUpTimeout, keepLeases,
            Option("to", .text, "The inventory of the hosts to restore to, if it is not --file."),
            Option("successor", .bool, "On other hosts: confirm that the cluster is dead, and take over its identity and its backups."),
            Option("dry-run", .bool, "Only show what would be lost or restored."),
            Option(
                "remote-shell", .text,
                "Command to use instead of ssh to enroll hosts. HOST in it is replaced by the host's name."),
            backupIdentity,
        ] + backupPointInTime + backupLocation
    static let restoreOptionChecks: [UnusedOptionCheck] = [
        .conflicts("to", "file"), .conflicts("dry-run", "yes", "catch-up-timeout", "remote-shell"), .conflicts("at", "revision"),
    ]
}

extension Subcommand {
    static let restore = Subcommand.onInventory(
        Command(
            "restore", "[BACKUP]", "restore the cluster from a backup, on the same hosts or on new ones",
            description: """
                BACKUP is a snapshot file written by `covey ctl snapshot save` or by the tools of etcd 3.4 to 3.7. The command shows
                what will be lost and asks for confirmation. Old data is quarantined, old members can never rejoin, and the
                revision is bumped. Leased keys are deleted, because they may be locks that have changed hands since.
                Without a file, the backup comes from a backup target: by default the latest one, plus all later changes. Encrypted
                backups need --identity. On a machine without the cluster's state, the client CA is also restored from the backup,
                and the hosts are enrolled over ssh.
                On hosts where the cluster has not run, the result is a clone with its own identity, unless --successor is given.
                With --key or --prefix, the cluster keeps running and only those keys are restored, unless they have been modified
                since.
                """,
            options: CommonOptions.restoring + [
                Option("key", .text, "Restore only this key, into the cluster that is running."),
                Option("prefix", .text, "Restore only keys with this prefix, into the cluster that is running."),
                Option("overwrite", .bool, "With --key or --prefix: also overwrite what was changed since the backup."),
            ]),
        unusedOptions: CommonOptions.restoreOptionChecks + [
            .conflicts("key", "prefix", "yes", "exclude", "catch-up-timeout", "to", "remote-shell", "successor"),
            .conflicts("prefix", "yes", "exclude", "catch-up-timeout", "to", "remote-shell", "successor"),
        ]
    ) { restore($0) }

    private static func restore(_ command: ClusterCommand) -> Int32 {
        let began = Clock.monotonic()
        var downloader = BackupDownloader(command)
        guard BackupDownloader.isRequested(command) else {
            guard !command.values.isSet("from-cluster") else {
                return command.report(OperationError(.usage, text: "--from-cluster has no effect with a snapshot file, which has no UID"))
            }
            guard downloader.hasOperatorIdentity else {
                let text = "this machine has no certificate for cluster \(command.inventory.name).\n"
                return command.report(
                    OperationError(.refused, text: text + "\(BackupDownloader.reclaimAdvice)\nFor new hosts: \(Remedy.enroll(host: nil))"))
            }
            return command.run { command, session throws(OperationError) in
                try await RestoreBackupCommand(command: command, session: session, fetched: nil, began: began).run()
            }
        }
        let isForAll = !["dry-run", "key", "prefix"].contains(where: command.values.isSet)
        let backup: FetchedBackup
        do { backup = try downloader.run(isForAll: isForAll) } catch { return command.report(OperationError(error)) }
        defer { withExtendedLifetime(backup) {} }
        if command.values.bool("dry-run"), !downloader.hasOperatorIdentity || downloader.clonedCluster != nil || command.flag("successor") {
            // This machine cannot query the hosts yet.
            if TerminalOutput.isJSONMode.isSet {
                TerminalOutput.json([
                    "cluster": .string(command.inventory.name), "backup": .string(backup.title),
                    "moment": .string("\(backup.point.moment)"),
                ])
            }
            TerminalOutput.data("\(command.inventory.name) would be restored from \(backup.title): \(backup.point.withAge)\n")
            return 0
        }
        let isClone = downloader.clonedCluster != nil
        return downloader.command.run { command, session throws(OperationError) in
            let code = try await RestoreBackupCommand(command: command, session: session, fetched: backup, began: began).run()
            if isClone { session.console.log("it is a clone; see: \(Remedy.show(.status).command(file: command.file.path))") }
            return code
        }
    }
}

private struct RestoreBackupCommand {
    let command: ClusterCommand
    let session: OperatorSession
    /// Nil when the user gave a snapshot file.
    let fetched: FetchedBackup?
    /// The monotonic time at which the command was started.
    let began: UInt64
    private var cluster: String { session.inventory.name }

    func run() async throws(OperationError) -> Int32 {
        guard let path = fetched?.file.path ?? command.words.first else {
            throw OperationError(
                .usage,
                text: "\(command.file.path) has no backup target. Specify a snapshot file, or: --target LOCATION")
        }
        for option in ["key", "prefix"] where command.values.isSet(option) {
            return try await restoreKeys(command.values.text(option), isPrefix: option == "prefix", from: path)
        }
        guard !command.values.isSet("overwrite") else {
            throw OperationError(.usage, text: "--overwrite requires --key or --prefix; a full restore always replaces everything")
        }
        return try await restore(path)
    }

    /// Without a record, nothing else keeps an evicted host from taking part, and from receiving the data.
    private func refuseEvictedHosts() throws(OperationError) {
        guard session.reader.record == nil else { return }
        let evicted = try command.directory.evictedHosts() + (fetched?.record?.evicted ?? [])
        guard let host = session.inventory.hosts.first(where: { evicted.contains($0.name) }) else { return }
        throw OperationError(
            .refused,
            text: "\(host.name) was evicted, and its name cannot be used again. Nothing was restored.\n"
                + "Remove it from \(command.file.path), or give a reinstalled host a new name, and run the command again")
    }

    /// A cluster that was wrongly declared dead shares its targets with its successor, whose timeline is the newest there.
    private func checkTimeline(_ view: ClusterView) throws(OperationError) {
        guard !["timeline", "at", "revision"].contains(where: command.values.isSet), command.words.allSatisfy({ $0 == "latest" }),
            let fetched, !fetched.token.isEmpty, let record = view.record?.content, let own = record.activeMembership,
            view.leader != nil, fetched.token != own.token, !record.hasEnded(fetched.token)
        else { return }
        throw OperationError(
            .refused,
            text: "the newest backups belong to timeline \(fetched.timeline.short), which this cluster has never had. A copy of it may "
                + "write to the same targets.\nFor this cluster's data, add: --timeline \(ClusterIDText.text(own.timeline.clusterId))")
    }

    /// A snapshot file names no cluster, so only this machine can know that its identity has been in use.
    private func checkIdentity(_ view: ClusterView) throws(OperationError) {
        let isKnownHere = try command.directory.isInherited() || view.ledger != nil
        let hasExisted = fetched.map { $0.operatorFiles != nil } ?? isKnownHere
        // A copied inventory may still list one of the original's spares, which has the record.
        guard hasExisted, !session.inventory.voters.isMajority({ view.records[$0.name]?.membership != nil }) else { return }
        let identity = try RestoreIdentity(command, fetched?.operatorFiles ?? [], stored: fetched?.record)
        // A host that has survived may write backups itself.
        try identity.checkMayContinue(try command.uid, watchingTargets: fetched != nil && view.records.isEmpty)
    }

    private func restore(_ path: String) async throws(OperationError) -> Int32 {
        try refuseEvictedHosts()
        ProgressLog(session.inventory).log("checking \(fetched == nil ? path : "the backup")")
        let backup = try SnapshotFileInfo(path)
        try session.exclude(command.values.list("exclude"))
        let view = try await session.observeForRecovery()
        let absent = view.unreachable.keys.sorted()
        guard let host = RecoveryPlanner(session.coordinator).firstHostOfRestore(view) else {
            try session.coordinator.checking { try view.checkIsDescribed(by: session.inventory) }
            throw OperationError(
                .refused,
                text: "no voter's agent is reachable, so there is no host to restore to. Enroll new hosts first: "
                    + "\(Remedy.enroll(host: nil).command(file: session.coordinator.file))\n\(BackupDownloader.reclaimAdvice)")
        }
        try checkIdentity(view)
        try checkTimeline(view)
        let stored = try await storedRecord(view)
        if view.record == nil, fetched?.record == nil { try OutdatedKitCheck.checkInventory(command, stored: stored) }
        let seen = await RecoveryPlanner(session.coordinator).lastRevision(view)
        let highest = [seen, fetched?.highestRevision].compactMap(\.self).filter(RevisionBump.isPlausible).max() ?? 0
        let bump = try RecoveryPlanner.bump(restored: backup.revision, seen: highest, view)
        let dropsLeases = !command.flag("keep-leases")
        let text =
            lossSummary(backup, path, seen, view, host)
            + session.restoreNotice(leasedKeys: backup.leasedKeys, areDropped: dropsLeases, view)
            + (fetched?.givesUpRevocations == true ? Self.lostRevocationsNotice : "") + UnreachableHostsNotice.confirmationText(view)
        guard !command.values.bool("dry-run") else {
            if TerminalOutput.isJSONMode.isSet {
                TerminalOutput.json([
                    "cluster": .string(cluster), "backup": .string(fetched?.title ?? path), "host": .string(host),
                    "revision": .number(backup.revision), "records": .number(backup.records),
                    "lastRevisionSeen": seen.map { .number($0) } ?? .null, "absent": .array(absent.map { .string($0) }),
                    "leasedKeys": .object(backup.leasedKeys.map { .init($0.prefix, .number($0.count)) }),
                ])
            }
            let losses = Applications(view, now: session.runtime.now)?.losses(under: command.inventory, isGradual: false) ?? []
            TerminalOutput.data(text + Impact(losses: losses).text)
            return 0
        }
        session.console.show(text)
        var spec = try session.coordinator.newTimeline(on: host, view, bump: bump)
        spec.backup = .init(
            path: fetched == nil ? path : "", sha256: backup.sha256, bytes: backup.bytes, fetchArguments: fetched?.arguments ?? "")
        spec.dropsLeases = dropsLeases
        (spec.parent, spec.branchRevision) = (fetched?.timeline.id ?? 0, backup.revision)
        if view.record == nil {
            let ofKit = try command.directory.recordOfKit()?.content
            spec.ended = fetched?.token ?? (stored ?? ofKit)?.activeMembership?.token ?? ""
        }
        let recovery = DisasterRecovery(spec, fetchedTo: fetched?.file.path, storedRecord: stored)
        try await session.coordinator.run(recovery, view: view)
        command.registerContext()
        session.console.log(
            "\(cluster) was restored \(ProgressLog.seconds(Clock.monotonic() - began)) after the command was started")
        return 0
    }

    /// This machine may have finished a rotation that the record has not seen.
    private func storedRecord(_ view: ClusterView) async throws(OperationError) -> ClusterRecord? {
        guard let fetched else { return await StoredRecordFinder.record(missedBy: view, command)?.newest }
        guard var record = fetched.record else { return nil }
        for role in CAKind.allCases where session.identity.caSet != nil && record.exposedCAs.contains(where: { $0.role == role.rawValue }) {
            let trusted = try CARotationProcedure.store(role, in: command.directory).all.map { Hexadecimal.encode($0.fingerprint) }
            record.exposedCAs.removeAll { $0.role == role.rawValue && !trusted.contains($0.fingerprint) }
        }
        return record
    }

    private static let lostRevocationsNotice =
        "  - LOST: the revocations and CA rotations in the record that cannot be read. Anybody who has left since may have ACCESS AGAIN.\n"
        + "    \(Loss.adviceForLostRevocations)\n"

    /// Writes the keys into the running cluster.
    private func restoreKeys(_ key: String, isPrefix: Bool, from path: String) async throws(OperationError) -> Int32 {
        guard let binary = MemberProcess.ownBinary() else {
            throw OperationError(text: "cannot find the covey binary through /proc/self/exe")
        }
        let response = OfflineToolRunner(binary: binary, isUnit: false).run(
            ["get", "-w", "json"] + (isPrefix ? ["--prefix"] : []) + ["--", path, key])
        // The output is not JSON when the command failed.
        guard response.succeeded, let json = try? JSONValue(parsing: response.output), let keys = KeyRestore(json) else {
            throw OperationError(.usage, text: "\(path): \(response.errorMessage)")
        }
        guard !keys.pairs.isEmpty else {
            throw OperationError(.refused, text: "\(fetched?.title ?? path) has no key \(isPrefix ? "that begins with " : "")\(key)")
        }
        let client = try await healthyMembersClient()
        defer { client.close() }
        let (overwrites, isDryRun) = (command.values.bool("overwrite"), command.values.bool("dry-run"))
        var counts: [KeyRestore.Outcome: Int] = [:]
        let pairs = try await pairsExceptPatronis(keys, selection: key, client)
        let skipped = command.flag("keep-leases") ? 0 : pairs.count(where: \.hadLease)
        var hasRefusedKeys = false
        var written: Int { (counts[.restored] ?? 0) + (counts[.replaced] ?? 0) }
        for pair in pairs where skipped == 0 || !pair.hadLease {
            try session.runtime.checkInterruption(before: String(decoding: pair.key, as: UTF8.self))
            do throws(ClientError) {
                let outcome = try await keys.put(pair, client, overwrites: overwrites, isDryRun: isDryRun)
                counts[outcome, default: 0] += 1
                if outcome == .newer {
                    TerminalOutput.data("modified since the backup, skipped: \(String(decoding: pair.key, as: UTF8.self))\n")
                }
            } catch  where error.code == .invalidArgument {
                // A value at the size limit does not fit into a transaction, and a repetition would stop at it again.
                TerminalOutput.error("! not restored: \(String(decoding: pair.key, as: UTF8.self)): \(error)\n")
                hasRefusedKeys = true
            } catch {
                let progress = "\n\(written) of \(keys.pairs.count) keys were restored before this one. Repeat the command for the others"
                throw OperationError(text: "\(String(decoding: pair.key, as: UTF8.self)): \(error)" + (isDryRun ? "" : progress))
            }
        }
        if TerminalOutput.isJSONMode.isSet {
            TerminalOutput.json([
                "isDryRun": .bool(isDryRun), "keys": .number(keys.pairs.count), "restored": .number(written),
                "same": .number(counts[.unchanged] ?? 0), "changedSince": .number(counts[.newer] ?? 0),
            ])
        }
        TerminalOutput.data(
            "\(isDryRun ? "would restore" : "restored") \(written) of \(keys.pairs.count) keys; \(counts[.unchanged] ?? 0) are "
                + "unchanged, \(counts[.newer] ?? 0) were skipped as modified since the backup"
                + (counts[.newer] == nil ? "\n" : " (--overwrite replaces those that have no lease)\n"))
        if skipped > 0 {
            TerminalOutput.data(
                "\(skipped) had leases, and were left out, because they may be locks. To restore those too: --keep-leases\n")
        } else if written > 0, pairs.contains(where: \.hadLease) {
            TerminalOutput.data("Some of these keys had leases that no longer exist: they will not expire until you delete them.\n")
        }
        return hasRefusedKeys ? 1 : 0
    }

    private func pairsExceptPatronis(_ keys: KeyRestore, selection: String, _ client: Client) async throws(OperationError)
        -> [KeyRestore.KeyValue]
    {
        let listed = command.inventory.applications.filter { $0.kind == .patroni }.flatMap(\.writePrefixes).map { Array($0.utf8) }
        let found: [[UInt8]]
        do { found = try await keys.patroniScopes(around: Array(selection.utf8), client) } catch { throw OperationError(error) }
        let scopes = Set(listed + found).filter { scope in keys.pairs.contains { $0.key.starts(with: scope) } }
        var notice = scopes.map { String(decoding: $0, as: UTF8.self).reported }.sorted().map {
            "left out: \($0), because Patroni can lose rows if it sees old keys. See docs/how-to/patroni.md\n"
        }.joined()
        if !scopes.isEmpty, found.isEmpty {
            notice += "If that application is another client of the JSON gateway, remove its `kind` in a copy of the inventory, "
            notice += "and repeat this with -f COPY. Do not apply the copy.\n"
        }
        let pairs = keys.pairs.filter { pair in !scopes.contains { pair.key.starts(with: $0) } }
        guard !pairs.isEmpty else { throw OperationError(.refused, text: notice + "No other key was selected, so nothing was restored") }
        TerminalOutput.data(notice)
        return pairs
    }

    private func healthyMembersClient() async throws(OperationError) -> Client {
        let (hosts, credentials) = (try command.memberHosts(), session.identity.toMembers)
        let views = await [String: MemberView].observe(hosts, credentials)
        let endpoints = hosts.filter { views[$0.name]?.isHealthy == true }.map(\.clientURL)
        guard !endpoints.isEmpty else { throw OperationError(text: "no member is available to send the request to") }
        var configuration = ClientConfiguration(endpoints: endpoints, timeout: .seconds(10))
        configuration.tls = credentials.tls
        do throws(ClientError) { return try Client(configuration) } catch { throw OperationError(error) }
    }

    private func lossSummary(_ backup: SnapshotFileInfo, _ path: String, _ seen: Int64?, _ view: ClusterView, _ host: String)
        -> String
    {
        let age = fetched.map { "it reaches \($0.point.withAge)" } ?? "the file was written at \(UTCTime.stamp(backup.written)) UTC"
        var lines = [
            "\(fetched?.title ?? path) holds revision \(backup.revision), \(backup.records) records, \(backup.bytes >> 10) KiB; \(age)."
        ]
        let isOtherTimeline = fetched.flatMap { backup in view.ledger.map { $0.timeline.clusterId != backup.timeline.id } } ?? false
        if fetched?.isRolledBack == true {
            lines.append("LOST: everything since then, and everything that was written after the cluster was rolled back.")
        } else if let seen, view.leader != nil, seen - backup.revision < (isOtherTimeline ? RevisionBump.distance : 0) {
            lines.append("LOST: all present data that the backup lacks. The cluster is at revision \(seen), so it has another history.")
        } else if let seen, seen - backup.revision >= RevisionBump.distance {
            lines.append(
                "LOST: everything since then. The cluster was restored or recovered after this backup, and is at revision \(seen).")
        } else if let seen, seen > backup.revision {
            lines.append("LOST: everything since then. So far, the cluster has reached revision \(seen), \(seen - backup.revision) more.")
        } else if seen == nil {
            lines.append("LOST: everything written after the backup. No reachable host can report how much that is.")
        } else if view.leader == nil {
            // Only a quorum is sure to have every acknowledged write.
            lines.append("LOST: everything written after the backup. No reachable host has a higher revision, but another one may.")
        } else {
            lines.append("LOST: any later changes of leases, users and roles. No reachable host has a higher revision.")
        }
        let servers = view.members.merging(view.unrecordedServers) { $1 }
        let serving = servers.filter { ($0.value.isHealthy || $0.value.isLoginRefused) && view.agents[$0.key] != nil }.keys.sorted()
        if !serving.isEmpty {
            lines.append(
                "The cluster is currently serving: \(serving.joined(separator: ", ")) will be stopped, and their data quarantined.")
            lines.append("LOST: everything that clients write until the members are stopped.")
        }
        return "\(cluster) will be restored from this backup, starting on \(host):\n" + lines.map { "  - \($0)\n" }.joined()
    }
}

extension OperatorSession {
    /// What applications lose besides data if the cluster goes back in time.
    func restoreNotice(leasedKeys: [(prefix: String, count: Int64)]?, areDropped: Bool, _ view: ClusterView) -> String {
        let mayUseLogin = mayAuthenticate(view) && (inventory.clientCA.isNone || inventory.clientCA.externalDirectory != nil)
        let login = "  - Passwords go back too. If the agents use a login, the cluster stays DOWN until they have the one of that time.\n"
        let users = "  - Users and roles that were made by hand go back too. Afterwards, repeat any later grants AND REMOVALS.\n"
        let admitted = inventory.admitsClientsEarly ? "all clients" : "clients on the members' own hosts"
        let early = "  - UNTIL THE RECOVERY ENDS, the restored users and roles may apply to \(admitted).\n"
        return LeaseNotice.text(leasedKeys, areDropped: areDropped, listsPatroni: inventory.applications.contains { $0.kind == .patroni })
            + (mayAuthenticate(view) ? users + early : "")
            + (mayUseLogin ? login : "") + newTimelineNotice(view) + (Applications(view, now: runtime.now)?.restoreNotice ?? "")
    }

    /// What is left to do after any recovery, even one that loses nothing.
    func newTimelineNotice(_ view: ClusterView) -> String {
        // etcd waits for the log index in a token before it checks the token, and the restored log starts again.
        let keepsTokens = inventory.engine != .covey && mayAuthenticate(view)
        let tokens = "  - Afterwards, RESTART every client that has a password, such as Patroni: etcd never answers an old token.\n"
        let isAdopted = inventory.voters.count { inventory.adoptedUnit(of: $0.name) != nil } > 1
        let alone = "  - The other adopted members do not rejoin by themselves. Afterwards, run: \(Remedy.add(host: "HOST"))\n"
        return (keepsTokens ? tokens : "") + (isAdopted ? alone : "")
    }

    /// Only a member that serves reports whether authentication is enabled.
    private func mayAuthenticate(_ view: ClusterView) -> Bool {
        let serving = view.members.values.filter(\.isHealthy)
        return inventory.enablesAuthentication || serving.isEmpty || serving.contains(where: \.mayUseAuthentication)
    }
}

/// Checks that a snapshot file is complete, and reads what it contains.
struct SnapshotFileInfo {
    var revision: Int64
    var records: Int64
    var bytes: UInt64
    var sha256: String
    /// Seconds since 1970.
    var written: Int64
    var leasedKeys: [(prefix: String, count: Int64)]

    init(_ path: String) throws(OperationError) {
        written = try FileChunkReader(path).modified
        let facts: FileDigest
        do throws(PKIError) { facts = try PKIFileSystem.local.digest(path) } catch { throw OperationError(.usage, text: "\(error)") }
        guard SnapshotFileLayout.layout(fileBytes: Int(clamping: facts.size)).hasDigest else {
            throw OperationError(
                .usage,
                text: "\(path) is not a complete snapshot: the trailing SHA-256 is missing. It is truncated, or is not an etcd snapshot. "
                    + "For a copy of etcd's member/snap/db, see docs/how-to/kubernetes.md")
        }
        guard let binary = MemberProcess.ownBinary() else {
            throw OperationError(text: "cannot find the covey binary through /proc/self/exe")
        }
        // The file is untrusted, so it is parsed in a separate process.
        let response = OfflineToolRunner(binary: binary, isUnit: false).run(["snapshot", "status", path, "-w", "json", "--leased-keys"])
        // The output is not JSON when the command failed.
        let lines = response.output.split(separator: "\n").compactMap { try? JSONValue(parsing: String($0)) }
        guard response.succeeded, lines.count == 2, let revision = lines[0]["revision"]?.int64, let records = lines[0]["totalKey"]?.int64,
            let leased = lines[1].members
        else { throw OperationError(.usage, text: "\(path): \(response.errorMessage)") }
        (self.revision, self.records, bytes, sha256) = (revision, records, facts.size, facts.sha256)
        leasedKeys = leased.map { ($0.name.reported, $0.value.int64?.bounded ?? 0) }
    }
}
