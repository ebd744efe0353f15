// `covey backup ls`: the backups in all targets, and the timelines with the periods that can be restored.

import Advice
import Backup
import BackupModel
import CLI
import IO
import JSON
import Linux
import Primitives
import Rules

extension Subcommand {
    static let listBackups = onTargets(
        Command(
            "ls", "", "list backups, timelines and the periods that can be restored",
            description: "The periods follow from the names of the files. `covey backup verify` reads them.", options: backupOptions)
    ) { _, source in try BackupOverview(try source.catalog(), source).show() }
}

private struct BackupOverview {
    let catalog: BackupCatalog
    let source: BackupSource

    init(_ catalog: BackupCatalog, _ source: BackupSource) { (self.catalog, self.source) = (catalog, source) }

    func show() throws -> Int32 {
        let (backups, timelines, notes) = (backups, timelines, notes)
        if source.values.asJSON {
            TerminalOutput.json(["backups": backups.json, "timelines": timelines.json, "notes": .array(notes.map { .string($0) })])
        } else if !backups.isEmpty {
            TerminalOutput.data(backups.text + "\n" + timelines.text + "\n" + notes.map { $0 + "\n" }.joined())
        } else {
            TerminalOutput.data((catalog.sources.isEmpty ? "" : "no backups\n") + notes.map { $0 + "\n" }.joined())
        }
        return catalog.failures.isEmpty ? 0 : 1
    }

    private var backups: TableOutput {
        var table = TableOutput(["BACKUP", "TIMELINE", "KEYS", "SIZE", "STATE", "CA KEYS", "TARGET"])
        let order = catalog.history.entries.map(\.timeline)
        let rows = catalog.sources.flatMap { source in
            source.listing.manifests.map { (source, $0, true) } + source.listing.rejected.map { (source, $0.manifest, false) }
        }
        for timeline in order {
            for (source, manifest, isSigned) in rows.filter({ $0.1.name.timeline == timeline }).sorted(by: { $0.1 < $1.1 }) {
                let isPinned = source.listing.pinned.contains(manifest.name)
                let state = [
                    isSigned ? manifest.state.label : "unauthenticated", isPinned ? "pinned" : nil,
                    manifest.isEncrypted ? nil : "not encrypted",
                ]
                table.add(
                    [
                        manifest.name.short, timeline.short, "\(manifest.facts.keys)",
                        ByteSizeFormatter.format(UInt64(clamping: manifest.stored.bytes)), state.compactMap { $0 }.joined(separator: ", "),
                        manifest.hasCAKeys ? "yes" : "no", source.name,
                    ],
                    [
                        "target": .string(source.name), "isAuthenticated": .bool(isSigned && !source.archive.trust.acceptsUnsigned),
                        "isPinned": .bool(isPinned), "manifest": manifest.json,
                    ])
            }
        }
        return table
    }

    private var timelines: TableOutput {
        var table = TableOutput(["TIMELINE", "RESTORABLE FROM", "TO", "REVISIONS", "TARGET"])
        for (entry, depth) in catalog.history.tree {
            let id = ClusterIDText.text(entry.timeline.id)
            var label = (depth == 0 ? "" : String(repeating: "  ", count: depth - 1) + "`- ") + entry.timeline.short
            if let branch = entry.branch { label += " (from \(branch.revision))" }
            let periods = catalog.sources.flatMap { source in source.listing.periods(of: entry.timeline).map { (source.name, $0) } }
            if periods.isEmpty { table.add([label, "-", "-", "-", "-"], nil) }
            for (target, period) in periods {
                table.add(
                    [
                        exchange(&label, with: ""),
                        "\(BackupTimestamp(seconds: min(period.from.moment.seconds + 1, period.to.moment.seconds)))",
                        "\(BackupTimestamp(seconds: period.to.moment.seconds))", "\(period.from.revision)-\(period.to.revision)", target,
                    ],
                    [
                        "id": .string(id), "parent": entry.branch.map { .string(ClusterIDText.text($0.parent)) } ?? .null,
                        "branchRevision": entry.branch.map { .number($0.revision) } ?? .null, "target": .string(target),
                        "from": .string("\(period.from.moment)"), "to": .string("\(period.to.moment)"),
                        "firstRevision": .number(period.from.revision), "lastRevision": .number(period.to.revision),
                    ])
            }
        }
        return table
    }

    private var notes: [String] {
        var notes = catalog.failures.map { "! \($0)" }
        for target in source.targets where !backups.isEmpty {
            let copies = catalog.sources.filter { $0.name.prefix { $0 != "@" } == target.name }
            if !copies.isEmpty, copies.allSatisfy(\.listing.allManifests.isEmpty) { notes.append("! \(target.name) has no backups") }
        }
        for source in catalog.sources {
            let listing = source.listing
            var problems = listing.damage
            for manifest in listing.manifests {
                if case .suspect(let why) = manifest.state { problems.append("\(manifest.name.short) is suspect: \(why)") }
            }
            notes += problems.map { "! \(source.name): \($0)" }
            notes += listing.incomplete.map { "\(source.name): \($0.short) is being taken, or was interrupted" }
            notes += listing.otherClusters.sorted().map {
                "\(source.name): not shown: the backups of another cluster with this name, \($0)"
            }
        }
        // Without a usable backup there is no age to show, and the notes above say why.
        if let newest = bestEffort({ try catalog.candidates(.newest) })?.first {
            notes += describe(newest)
        }
        return notes
    }

    /// A listing must stay quick, so it reads no more changes than this.
    private static let verifiedBytesMax: Int64 = 256 << 20

    private func describe(_ newest: BackupCatalog.Candidate) -> [String] {
        let (chain, source) = (newest.chain, newest.source)
        let sizes = chain.runs.flatMap(\.contiguous).map { source.listing.sizes[$0.description] ?? 0 }
        var point = chain.base.point
        var warning: String?
        do throws(ArchiveError) {
            if sizes.reduce(0, { ($0 + $1.bounded).bounded }) > Self.verifiedBytesMax {
                warning = "the changes after the full backup are too large to be checked here"
            } else {
                point = try source.archive.reach(of: chain).point
                if point < chain.reach { warning = "its file names claim newer data than could be read" }
            }
        } catch { warning = "\(error)" }
        return ["newest data: \(point.withAge), in \(source.name)"]
            + (warning.map { ["! \(source.name): \($0); run: \(Remedy.show(.backupIntegrity))"] } ?? [])
    }
}
