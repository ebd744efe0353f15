// `covey backup get`, `pin`, `unpin` and `prune`. Reading needs only the targets, because the cluster may no longer exist.

import Advice
import Backup
import BackupModel
import BackupTargets
import CLI
import Crypto
import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Protobuf
import Rules

extension Subcommand {
    static let getBackup = onTargets(
        Command(
            "get", "[BACKUP]", "print keys from a backup, or write it as a snapshot file",
            description: """
                BACKUP is `latest`, a revision, or a name as `covey backup ls` prints it. With --at or --revision, the newest backup from
                before that point is taken, and later changes are added up to it. The file that --to writes can be restored with `covey
                util snapshot restore` or etcdutl.
                """,
            options: backupOptions + [
                CommonOptions.backupIdentity, Option("key", .text, "Print this key."),
                Option("prefix", .text, "Print all keys with this prefix."),
                Option("to", .text, "Write everything to this snapshot file instead of printing keys."),
                Option("inventory", .bool, "Print only the inventory stored in the backup."), CommonOptions.scratch,
            ] + CommonOptions.backupPointInTime),
        unusedOptions: [
            .conflicts("to", "key", "prefix", "scratch"), .conflicts("at", "revision"), .conflicts("key", "prefix"),
            .conflicts("inventory", "key", "prefix", "to", "scratch"),
        ]
    ) { try BackupCommand(command: $0, source: $1).get() }

    static let pinBackup = onTargets(
        Command(
            "pin", "BACKUP", "keep a full backup, whatever the retention policy says",
            options: backupOptions + [CommonOptions.backupTimeline])
    ) { try BackupCommand(command: $0, source: $1).setPinned(true) }

    static let unpinBackup = onTargets(
        Command(
            "unpin", "BACKUP", "let the retention policy remove a pinned backup", options: backupOptions + [CommonOptions.backupTimeline])
    ) { try BackupCommand(command: $0, source: $1).setPinned(false) }

    static let pruneBackups = onTargets(
        Command(
            "prune", "", "remove backups that are outside the inventory's retention policy",
            description: "The host that takes backups also does this, after each verified backup.",
            options: CommonOptions.standard + CommonOptions.backupLocation.filter { ["credentials", "trusted-ca"].contains($0.name) } + [
                Option("target", .text, "Only this target of the inventory."), Option("dry-run", .bool, "Only show what would be removed."),
            ])
    ) { try BackupCommand(command: $0, source: $1).prune() }

    static let backupOptions =
        CommonOptions.standard + CommonOptions.backupLocation + [Option("cluster", .text, "Only backups of the cluster with this name.")]

    static func onTargets(
        _ definition: Command, unusedOptions: [UnusedOptionCheck] = [],
        _ act: @escaping @Sendable (ParsedCommand, BackupSource) throws -> Int32
    ) -> Subcommand {
        Subcommand(definition, unusedOptions: unusedOptions) { typed in
            do {
                let path = typed.values.text("file")
                // A location needs no inventory. With one, its cluster's backups are selected and verified.
                let isOptional = BackupSource.explicitTarget(typed.values) != nil && !typed.values.isSet("file")
                let isAbsent = try isOptional && (FileSystem.statusIfExists(path)?.size ?? 0) == 0
                let file = isAbsent ? nil : try InventoryFile.read(path)
                let view = try file.flatMap { try StateDirectory(typed.values.text("state-dir"), of: $0.inventory).askHosts($0) }
                return try act(typed, try BackupSource(typed.values, file, view: view))
            } catch {
                TerminalOutput.problem("\(error)", of: typed.name)
                return 1
            }
        }.locatingCluster
    }
}

private typealias BackupUsageError = BackupSource.UsageError

private struct BackupCommand {
    let command: ParsedCommand
    let source: BackupSource

    private func given(_ name: String) -> String? { command.values.text(name).isEmpty ? nil : command.values.text(name) }

    // MARK: get

    func get() throws -> Int32 {
        let catalog = try source.catalog()
        let candidates = try source.candidates(catalog, command.arguments.first, usually: nil)
        let identities = try source.identities()
        if command.values.bool("inventory") {
            let (candidate, files) = try catalog.firstIntact(of: candidates, log: { _ in }) { candidate throws(ArchiveError) in
                try candidate.source.archive.operatorFiles(of: candidate.chain.base, with: identities)
            }
            guard let file = files.first(where: { $0.name == OperatorBundleFile.inventory }) else {
                throw BackupUsageError(description: "\(candidate.chain.base.name.short) contains no inventory")
            }
            let stored = try InventoryDocument(parsing: String(decoding: file.bytes, as: UTF8.self), name: "the backup's inventory")
            var text = try stored.withoutLocalSettings.text
            // A host could have added its own key, to which the new CAs would then be encrypted.
            if let own = identities.first?.recipient {
                for other in Set(stored.inventory.backup.map { $0.recipients + $0.caRecipients } ?? []).sorted()
                where !identities.contains(where: { $0.recipient == AgeRecipient(other) }) {
                    text = text.replacing(other, with: own.description)
                    TerminalOutput.error("spec.backup.encryptTo: \(other) was replaced by your key. Add it again if you know it.\n")
                }
                guard
                    try InventoryDocument(parsing: text).inventory.backup.map({ $0.recipients + $0.caRecipients })?.allSatisfy({ key in
                        identities.contains { $0.recipient == AgeRecipient(key) }
                    }) != false
                else { throw BackupUsageError(description: "the backup's inventory has disguised keys in spec.backup.encryptTo") }
            }
            if !stored.inventory.hooks.isEmpty {
                TerminalOutput.error("spec.hooks was left out, because hooks would run on this machine.\n")
            }
            if command.values.asJSON { TerminalOutput.json(["inventory": .string(text)]) } else { TerminalOutput.data(text) }
            return 0
        }
        if let path = given("to") {
            guard try !FileSystem.exists(path) else {
                throw BackupUsageError(description: "\(path) exists; choose another name, or remove it")
            }
            let (candidate, restored) = try source.restore(candidates, catalog, to: .init(named: path))
            let timeline = candidate.chain.base.name.timeline
            if command.values.asJSON {
                TerminalOutput.json([
                    "file": .string(path), "cluster": .string(timeline.cluster), "timeline": .string(ClusterIDText.text(timeline.id)),
                    "revision": .number(restored.point.revision), "moment": .string("\(restored.point.moment)"),
                ])
            }
            TerminalOutput.error("\(path): \(timeline.cluster), timeline \(timeline.short), \(restored.point.withAge)\n")
            return 0
        }
        return try source.withScratchFile { file in
            let point = try source.restore(candidates, catalog, to: file).value.point
            TerminalOutput.error("\(point.withAge)\n")
            return try show(file.path, point.revision)
        }
    }

    private func show(_ path: String, _ revision: Int64) throws -> Int32 {
        var (start, end): ([UInt8], [UInt8]?) = ([], nil)
        if let key = given("key") {
            start = Array(key.utf8)
            end = start + [0]
        } else if let prefix = given("prefix") {
            start = Array(prefix.utf8)
            end = keyAfter(prefix: start)
        }
        let pairs = try SnapshotKeyValues.read(try DatabaseFile(path), from: start, to: end)
        if command.values.asJSON {
            // The same form as `covey ctl get -o json`.
            TerminalOutput.json([
                "revision": .number(revision), "count": .number(pairs.count),
                "kvs": .array(
                    pairs.map { pair in
                        .object([
                            .init("key", .string(Base64.encode(pair.key))), .init("create_revision", .number(pair.createRevision)),
                            .init("mod_revision", .number(pair.modRevision)), .init("version", .number(pair.version)),
                            .init("value", .string(Base64.encode(pair.value))), .init("lease", .number(pair.lease)),
                        ])
                    }),
            ])
            return 0
        }
        for pair in pairs {
            TerminalOutput.data(String(decoding: pair.key, as: UTF8.self) + "\n" + String(decoding: pair.value, as: UTF8.self) + "\n")
        }
        if pairs.isEmpty { TerminalOutput.error("no such key at revision \(revision)\n") }
        return 0
    }

    // MARK: pin, prune

    /// Only the running cluster decides what may be deleted, because a copy's inventory has the same UID and targets.
    private func inventoryInEffect() throws -> Inventory {
        let file = try InventoryFile.read(command.values.text("file"))
        let directory = try StateDirectory(command.values.text("state-dir"), of: file.inventory)
        let observer = ClusterObserver(file, directory)
        if source.uid == file.inventory.uid {
            if try observer.localHost?.runsAtListedAddress() == true { return file.inventory }
            if let reader = try observer.reader(), case let view = blockOn({ await reader.observe(.hosts) }),
                let inventory = view.record?.inventory.inventory
            {
                let responding = inventory.voters.filter { view.records[$0.name] != nil && view.agents[$0.name]?.address == $0.address }
                if !Set(responding.map(\.address)).isDisjoint(with: file.inventory.hosts.map(\.address)) { return inventory }
            }
        }
        throw BackupUsageError(
            description: "the cluster of these backups does not answer on the hosts in \(file.path), so nothing was changed.\n"
                + "See: \(Remedy.show(.status).command(file: file.path)). If the cluster no longer exists, delete its files yourself")
    }

    /// A pin needs no running cluster, and with a location not even an inventory.
    private func checkFileIsNoCopy() throws {
        guard BackupSource.explicitTarget(command.values) == nil else { return }
        let file = try InventoryFile.read(command.values.text("file"))
        _ = try StateDirectory(command.values.text("state-dir"), of: file.inventory).memberHosts(file)
    }

    /// The files that this machine's cluster may delete.
    private func listing(of target: BackupCatalog.Source, _ catalog: BackupCatalog) -> BackupListing {
        target.listing.withoutRivals(of: catalog.knownTimeline)
    }

    func setPinned(_ isPinned: Bool) throws -> Int32 {
        guard let word = command.arguments.first else {
            throw BackupUsageError(description: "specify a backup; see: \(Remedy.show(.backups))")
        }
        if isPinned { try checkFileIsNoCopy() } else { _ = try inventoryInEffect() }
        let catalog = try source.catalog()
        let name = try catalog.find(word, in: try source.timeline(catalog))
        var changed: [JSONValue] = []
        for target in catalog.sources where target.listing.allManifests.contains(where: { $0.name == name }) {
            if isPinned {
                try target.archive.target.writeAll(name.pin, [])
            } else {
                try BackupRemover(target.archive, listing(of: target, catalog), uid: source.uid ?? "").unpin(name)
            }
            TerminalOutput.data("\(target.name): \(name.short) is \(isPinned ? "pinned" : "not pinned")\n")
            changed.append(.string(target.name))
        }
        if command.values.asJSON { TerminalOutput.json(["backup": .string(name.short), "targets": .array(changed)]) }
        return report(catalog.failures)
    }

    func prune() throws -> Int32 {
        let dryRun = command.values.bool("dry-run")
        guard let uid = source.uid, let retention = try InventoryFile.read(command.values.text("file")).inventory.backup?.retention else {
            throw BackupUsageError(description: "pruning needs an inventory with the cluster's UID and its retention policy")
        }
        guard try dryRun || inventoryInEffect().backup?.retention == retention else {
            let apply = Remedy.apply.command(file: command.values.text("file"))
            throw BackupUsageError(description: "the file's retention policy is not in effect, so nothing was removed. First run: \(apply)")
        }
        let (catalog, now) = (try source.catalog(), BackupTimestamp(nanoseconds: Int64(Clock.wall())))
        var facts: [JSONValue] = []
        for target in catalog.sources {
            let result: RetentionPolicy.Verdict
            do {
                result = try BackupPruner.prune(
                    target.archive, listing(of: target, catalog), uid: uid, retention, now: now, reallyRemoves: !dryRun)
            } catch {
                catalog.failures.append("\(error)")
                continue
            }
            facts.append(
                .object([
                    .init("target", .string(target.name)), .init("backups", .array(result.backups.map { .string($0.short) })),
                    .init("filesWithChanges", .number(result.changeFiles.count)),
                    .init("unauthenticated", .array(result.unauthenticated.map { .string($0) })),
                    .init("refusal", result.refusal.map { .string($0) } ?? .null),
                ]))
            let removed = dryRun ? "would be removed" : "removed"
            for name in result.backups { TerminalOutput.data("\(target.name): \(name.short) \(removed)\n") }
            let summary = "\(result.backups.count) backups and \(result.changeFiles.count) change files \(removed)"
            TerminalOutput.data("\(target.name): \(result.refusal.map { "nothing removed: \($0)" } ?? summary)\n")
            let kept = Dictionary(grouping: result.unauthenticated) { FileSystem.parent(of: $0) }
            for (directory, files) in kept.sorted(by: { $0.key < $1.key }) {
                TerminalOutput.error(
                    "! \(target.name): \(files.count) unauthenticated files in \(directory) are kept, because they may be another "
                        + "cluster's; -o json lists them\n")
            }
        }
        if command.values.asJSON { TerminalOutput.json(["isDryRun": .bool(dryRun), "targets": .array(facts)]) }
        return report(catalog.failures)
    }

    private func report(_ failures: [String]) -> Int32 {
        for failure in failures { TerminalOutput.error("! \(failure)\n") }
        return failures.isEmpty ? 0 : 1
    }
}
