// `covey backup`: lists the backups in the targets, extracts keys and whole snapshots, verifies backups, and deletes old ones. All
// commands except `now` work on the target alone, because the cluster may no longer exist.

import Backup
import BackupModel
import BackupTargets
import CLI
import ClusterIO
import Crypto
import Glibc
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Protobuf

extension Subcommand {
    static let listBackups = onTargets(
        Command("ls", "", "list backups and the latest point in time that can be restored", options: backupLocationOptions)
    ) { try $0.list() }

    static let getBackup = onTargets(
        Command(
            "get", "[BACKUP]", "print keys from a backup, or write it as a snapshot file",
            description: """
                BACKUP is `latest`, a revision, or a name as `covey backup ls` prints it. With --at or --revision, the newest backup from
                before that point is taken, and later changes are added up to it. The file that --to writes can be restored with `covey
                util snapshot restore` or etcdutl.
                """,
            options: backupLocationOptions + [
                CommonOptions.backupIdentity, Option("key", .text, "Print this key."),
                Option("prefix", .text, "Print all keys with this prefix."),
                Option("to", .text, "Write everything to this snapshot file instead of printing keys."),
                Option("inventory", .bool, "Print only the inventory stored in the backup."), scratch,
            ] + CommonOptions.backupPointInTime),
        unusedOptions: [
            .conflicts("to", "key", "prefix", "scratch"), .conflicts("at", "revision"), .conflicts("key", "prefix"),
            .conflicts("inventory", "key", "prefix", "to", "scratch"),
        ]
    ) { try $0.get() }

    static let verifyBackup = onTargets(
        Command(
            "verify", "[BACKUP]", "verify a backup: start a member from it, and compare its data with the recorded hash",
            description:
                "Works on any machine that has a decryption key. The cluster verifies each backup in the same way when it takes it.",
            options: backupLocationOptions + [CommonOptions.backupIdentity, scratch])
    ) { try $0.verify() }

    static let pruneBackups = onTargets(
        Command(
            "prune", "", "remove backups that are outside the inventory's retention policy",
            description: "The host that takes backups also does this, after each verified backup.",
            options: backupLocationOptions + [Option("dry-run", .bool, "Only show what would be removed.")])
    ) { try $0.prune() }

    private static let backupLocationOptions =
        [Option("file", .text, default: "cluster.yaml", shorthand: "f", "The inventory that names the targets.")]
        + CommonOptions.backupLocation
        + [Option("cluster", .text, "Only backups of this cluster, when --target is a location.")]
    private static let scratch = Option("scratch", .text, default: "/var/tmp", "Directory with space for a temporary copy of the data.")

    private static func onTargets(
        _ definition: Command, unusedOptions: [UnusedOptionCheck] = [], _ act: @escaping @Sendable (BackupCommand) throws -> Int32
    ) -> Subcommand {
        Subcommand(definition, unusedOptions: unusedOptions) { typed in
            do { return try act(try BackupCommand(typed)) } catch {
                TerminalOutput.problem("\(error)", of: typed.name)
                return 1
            }
        }.locatingCluster
    }
}

private typealias BackupUsageError = BackupSource.UsageError

/// One command, and the targets it works on.
private struct BackupCommand {
    let command: ParsedCommand
    let inventory: Inventory?
    let source: BackupSource
    var targets: [TargetSettings] { source.targets }
    var cluster: String? { source.cluster }

    init(_ command: ParsedCommand) throws {
        self.command = command
        let isTyped = BackupSource.explicitTarget(command.values) != nil
        inventory = isTyped ? nil : try InventoryFile.read(command.values.text("file")).inventory
        source = try BackupSource(command.values, inventory)
    }

    private func given(_ name: String) -> String? { command.values.text(name).isEmpty ? nil : command.values.text(name) }

    // MARK: ls

    func list() throws -> Int32 {
        var listing = TableOutput(["BACKUP", "TAKEN", "KEYS", "SIZE", "STATE", "READABLE BY", "TARGET"])
        var lines: [String] = []
        for settings in targets {
            let contents = try BackupArchive(BackupTargetFactory.open(settings)).contents(of: cluster)
            for manifest in contents.manifests.sorted(by: { $0.name.taken < $1.name.taken }) {
                listing.add(
                    [
                        manifest.name.short, "\(manifest.name.taken)", "\(manifest.facts.keys)",
                        ByteSizeFormatter.format(UInt64(clamping: manifest.stored.bytes)),
                        manifest.state.label, manifest.isEncrypted ? "\(manifest.recipients.count) keys" : "anyone (not encrypted)",
                        settings.name,
                    ],
                    ["target": .string(settings.name), "manifest": manifest.json])
                if case .suspect(let why) = manifest.state { lines.append("\(manifest.name.short) is suspect: \(why)") }
            }
            if let timeline = contents.newestTimeline, let chain = try? contents.chain(.newest, in: timeline) {
                let until = contents.heartbeats[timeline]?.moment
                let last = chain.segments.last?.complete
                lines.append(
                    "\(settings.name): \(timeline.cluster) can be restored to any revision up to \(chain.revision ?? 0)"
                        + ([until, last].compactMap { $0 }.max().map { ", or any point in time up to \($0)" } ?? ""))
            }
            lines += contents.unreadable.map { "\(settings.name): \($0)" }
            for name in contents.incomplete { lines.append("\(settings.name): \(name.short) is being taken, or was interrupted") }
        }
        if command.values.asJSON {
            TerminalOutput.json(["backups": listing.json, "notes": .array(lines.map { .string($0) })])
            return 0
        }
        TerminalOutput.data(listing.isEmpty ? "no backups\n" : listing.text)
        for line in lines { TerminalOutput.data(line + "\n") }
        return 0
    }

    // MARK: get

    func get() throws -> Int32 {
        let (archive, contents) = try source.open()
        let chain = try source.chain(contents, command.arguments.first) { try $0.chain(.backup(try $0.find("latest").name)) }
        if case .suspect(let why) = chain.base.state { TerminalOutput.error("this backup is suspect: \(why)\n") }
        let identities = try source.identities()
        if command.values.bool("inventory") {
            let files = try archive.operatorFiles(of: chain.base, with: identities)
            guard let file = files.first(where: { $0.name == OperatorBundleFile.inventory }) else {
                throw BackupUsageError(description: "\(chain.base.name.short) contains no inventory")
            }
            let stored = try InventoryDocument(parsing: String(decoding: file.bytes, as: UTF8.self), name: "the backup's inventory")
            var text = try stored.withoutLocalSettings.text
            // A host could have added its own key, to which the new CAs would then be encrypted.
            if let own = identities.first?.recipient {
                for other in stored.inventory.backup?.recipients ?? []
                where !identities.contains(where: { $0.recipient == AgeRecipient(other) }) {
                    text = text.replacing(other, with: own.description)
                    TerminalOutput.error("spec.backup.encryptTo: \(other) was replaced by your key. Add it again if you know it.\n")
                }
                guard
                    try InventoryDocument(parsing: text).inventory.backup?.recipients.allSatisfy({ key in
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
            let restored = try archive.restore(chain, with: identities, to: path)
            if command.values.asJSON {
                TerminalOutput.json([
                    "file": .string(path), "cluster": .string(chain.base.name.timeline.cluster), "revision": .number(restored.revision),
                    "moment": .string("\(restored.moment)"),
                ])
            }
            TerminalOutput.error(
                "\(path): \(chain.base.name.timeline.cluster) at revision \(restored.revision), as of \(restored.moment)\n")
            return 0
        }
        return try withScratchFile { path in
            let restored = try archive.restore(chain, with: identities, to: path)
            return try show(path, restored.revision)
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

    // MARK: verify, prune

    func verify() throws -> Int32 {
        let (archive, contents) = try source.open()
        let manifest = try contents.find(command.arguments.first ?? "latest")
        let identities = try source.identities()
        guard let binary = MemberProcess.ownBinary() else {
            throw BackupUsageError(description: "cannot find the covey binary through /proc/self/exe")
        }
        return try withScratchFile { path in
            let restored = try archive.restore(try contents.chain(.backup(manifest.name)), with: identities, to: path)
            let testRestore = TestRestore(binary: binary, directory: path + ".trial")
            let outcome = try blockOn { () async throws(TestRestore.Failure) in
                try await testRestore.run(
                    restored.path, revision: manifest.facts.revision, compactRevision: manifest.facts.compactRevision,
                    usesAuth: manifest.facts.usesAuth)
            }
            let isGood = outcome.keys == manifest.facts.keys && manifest.facts.hashKV.map { $0 == outcome.hash } ?? true
            if command.values.asJSON {
                TerminalOutput.json([
                    "backup": .string(manifest.name.short), "isGood": .bool(isGood), "revision": .number(restored.revision),
                    "keys": .number(outcome.keys), "hashKV": .number(outcome.hash), "expectedKeys": .number(manifest.facts.keys),
                    "expectedHashKV": manifest.facts.hashKV.map { .number($0) } ?? .null,
                ])
            }
            TerminalOutput.data(
                "\(manifest.name.short): decrypted and started a member from it: revision \(restored.revision), "
                    + "\(outcome.keys) keys, hash \(String(outcome.hash, radix: 16))\n")
            if !isGood {
                TerminalOutput.error(
                    "mismatch: the cluster had \(manifest.facts.keys) keys, hash \(String(manifest.facts.hashKV ?? 0, radix: 16))\n"
                )
            }
            return isGood ? 0 : 1
        }
    }

    func prune() throws -> Int32 {
        let dryRun = command.values.bool("dry-run")
        guard let backupSettings = inventory?.backup else {
            throw BackupUsageError(description: "pruning needs the inventory's retention policy; specify -f FILE")
        }
        var facts: [JSONValue] = []
        for settings in targets {
            let target = try BackupTargetFactory.open(settings)
            guard let timeline = try BackupArchive(target).contents(of: cluster).newestTimeline else { continue }
            let now = BackupTimestamp(nanoseconds: Int64(Clock.wall()))
            let result = try BackupPruner.run(target, timeline, backupSettings.retention, now: now, reallyRemoves: !dryRun)
            facts.append(
                .object([
                    .init("target", .string(settings.name)), .init("backups", .array(result.backups.map { .string($0.short) })),
                    .init("filesWithChanges", .number(result.segments)), .init("refusal", result.refusal.map { .string("\($0)") } ?? .null),
                ]))
            if let refusal = result.refusal {
                TerminalOutput.data("\(settings.name): nothing removed: \(refusal)\n")
                continue
            }
            for name in result.backups {
                TerminalOutput.data("\(settings.name): \(name.short)\(dryRun ? " would be removed" : " removed")\n")
            }
            TerminalOutput.data(
                "\(settings.name): \(result.backups.count) backups and \(result.segments) change files"
                    + (dryRun ? " would be removed\n" : " removed\n")
            )
        }
        if command.values.asJSON { TerminalOutput.json(["isDryRun": .bool(dryRun), "targets": .array(facts)]) }
        return 0
    }

    // MARK: Parts

    /// Blocks this thread, which has nothing else to do.
    private func blockOn<Value: Sendable, Failure: Error>(
        _ body: @escaping @Sendable () async throws(Failure) -> Value
    ) throws(Failure) -> Value {
        let queue = BlockingQueue<Result<Value, Failure>>()
        Task {
            do throws(Failure) { queue.push(.success(try await body())) } catch { queue.push(.failure(error)) }
        }
        guard let result = queue.takeAll()?.first else { unreachable("the queue is not closed") }
        return try result.get()
    }

    private func withScratchFile<Result>(_ body: (String) throws -> Result) throws -> Result {
        let path = command.values.text("scratch") + "/covey-backup-\(Hexadecimal.encode(SecureRandom.bytes(4))).db"
        defer { FileSystem.removeBestEffort(path) }
        return try body(path)
    }
}
