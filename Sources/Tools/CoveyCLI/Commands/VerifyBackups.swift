// `covey backup verify` and `rehearse`. Both only read the targets, and start a member that listens on no port.

import Backup
import BackupModel
import CLI
import Crypto
import Glibc
import IO
import JSON
import Linux
import Primitives

extension Subcommand {
    static let verifyBackup = onTargets(
        Command(
            "verify", "[BACKUP]", "read every file in the targets, and compare a backup and its changes with the cluster's hash",
            description: """
                Checks the signature and the digest of each file, and that none is missing. With a decryption key, it also starts a member
                from BACKUP (by default the latest), and another from the previous backup plus the changes in between.
                """, options: backupOptions + [CommonOptions.backupIdentity, CommonOptions.backupTimeline, CommonOptions.scratch])
    ) { command, source in try BackupTrial(source).verify(command.arguments.first ?? "latest") }

    static let rehearseRestore = onTargets(
        Command(
            "rehearse", "[BACKUP]", "restore into a temporary member on this machine, compare it, and report the time",
            description: "Selects the data as `covey restore` does. It changes neither the cluster nor a target.",
            options: backupOptions + [CommonOptions.backupIdentity, CommonOptions.scratch] + CommonOptions.backupPointInTime),
        unusedOptions: [.conflicts("at", "revision")]
    ) { command, source in try BackupTrial(source).rehearse(command.arguments.first { $0 != "latest" }) }
}

private struct BackupTrial {
    let source: BackupSource
    let catalog: BackupCatalog
    let identities: [AgeIdentity]

    init(_ source: BackupSource) throws { (self.source, catalog, identities) = (source, try source.catalog(), try source.identities()) }

    func verify(_ word: String) throws -> Int32 {
        let name = try catalog.find(word, in: try source.timeline(catalog))
        var problems = catalog.failures + [source.missingTimeline(catalog)].compactMap(\.self)
        for target in catalog.sources where !target.listing.sizes.isEmpty {
            TerminalOutput.error("\(target.name): reading \(target.listing.sizes.count) files\n")
            var scrubber = TargetScrubber()
            var damage = try scrubber.run(target.archive, target.listing)
            for timeline in catalog.history.entries.map(\.timeline) {
                guard let chain = target.listing.chains(to: .newest, in: timeline).first else { continue }
                let reached: ChangeStream.End
                do { reached = try target.archive.reach(of: chain) } catch {
                    if case .pruned = error { continue }
                    throw error
                }
                TerminalOutput.data("\(target.name): timeline \(timeline.short) reaches \(reached.point.withAge)\n")
                if try target.archive.isCutShort(reached, in: target.listing) {
                    damage.append("timeline \(timeline.short) should reach \(reached.chain.promised)")
                }
            }
            problems += damage.map { "\(target.name): \($0)" }
        }
        for candidate in try catalog.candidates(.backup(name)) { problems += try testRestores(candidate) }
        for problem in problems { TerminalOutput.error("! \(problem)\n") }
        if source.values.asJSON {
            TerminalOutput.json([
                "backup": .string(name.short), "isGood": .bool(problems.isEmpty), "problems": .array(problems.map { .string($0) }),
            ])
        }
        return problems.isEmpty ? 0 : 1
    }

    private func testRestores(_ candidate: BackupCatalog.Candidate) throws -> [String] {
        let (backup, target) = (candidate.chain.base, candidate.source)
        guard !backup.isEncrypted || !identities.isEmpty else {
            TerminalOutput.data("\(target.name): \(backup.name.short) was NOT test-restored; that needs --identity FILE\n")
            return []
        }
        var trials = [(title: backup.name.short, chain: candidate.chain)]
        if let previous = target.listing.bases(of: backup.name.timeline).last(where: { $0.facts.revision < backup.facts.revision }) {
            // An eviction gives up what the host has signed.
            let runs = try target.listing.runs(of: backup.name.timeline).filter {
                try !$0.precedes(previous) && !target.archive.isFromDistrustedHost($0)
            }
            let chain = RestoreChain(.revision(backup.facts.revision), base: previous, runs: runs)
            let title = "\(previous.name.short) plus its changes"
            if chain.reach.revision >= backup.facts.revision {
                trials.append((title, chain))
            } else {
                TerminalOutput.data("\(target.name): \(title) was NOT test-restored; they end at revision \(chain.reach.revision)\n")
            }
        }
        return try trials.compactMap { title, chain in
            try source.withScratchFile { file -> String? in
                let subject = "\(target.name): \(title)"
                do throws(ArchiveError) {
                    _ = try target.archive.restore(chain, with: identities, to: file, keepingHistoryFrom: backup.facts.compactRevision)
                } catch {
                    guard try target.archive.listingIfPruned(chain, after: error) != nil else { return "\(subject): \(error.cause)" }
                    TerminalOutput.data("\(subject) was NOT test-restored; it has been pruned meanwhile\n")
                    return nil
                }
                if let problem = try difference(of: file, from: backup) { return "\(subject): \(problem)" }
                let revision = backup.facts.hashRevision ?? backup.facts.revision
                TerminalOutput.data("\(subject): a member has the cluster's \(backup.facts.keys) keys and hash at revision \(revision)\n")
                return nil
            }
        }
    }

    private func difference(of file: RestoreOutput, from backup: BackupManifest) throws -> String? {
        guard let binary = MemberProcess.ownBinary() else {
            throw BackupSource.UsageError(description: "cannot find the covey binary through /proc/self/exe")
        }
        let directory = file.place + ".trial"
        // The member needs named files. If this process is killed, the unnamed one vanishes, and a shell then deletes the others.
        let script = #"while [ -e "$1" ]; do sleep 1; done; sleep 1; rm -rf -- "$0""#
        let cleanup = try SupervisedProcess.start("/bin/sh", ["sh", "-c", script, directory, file.path], log: "/dev/null")
        defer { cleanup.send(SIGKILL) }
        return blockOn { await TestRestore(binary: binary, directory: directory).difference(of: file.path, from: backup.facts) }
    }

    func rehearse(_ word: String?) throws -> Int32 {
        try source.withScratchFile { file in
            let began = Clock.monotonic()
            let candidates = try source.candidates(catalog, word, usually: .newest)
            _ = try source.operatorFiles(candidates, catalog)
            let (candidate, restored) = try source.restore(candidates, catalog, to: file)
            let fetched = Clock.monotonic()
            let base = candidate.chain.base
            let problem = try difference(of: file, from: base)
            let match = "PASS: the cluster's \(base.facts.keys) keys and hash at revision \(base.facts.hashRevision ?? base.facts.revision)"
            let (download, start) = (fetched - began, Clock.monotonic() - fetched)
            if source.values.asJSON {
                TerminalOutput.json([
                    "backup": .string(base.name.short), "target": .string(candidate.source.name), "changes": .number(restored.changes),
                    "revision": .number(restored.point.revision), "moment": .string("\(restored.point.moment)"),
                    "isGood": .bool(problem == nil), "fetchMilliseconds": .number(download / 1_000_000),
                    "startMilliseconds": .number(start / 1_000_000),
                ])
            }
            TerminalOutput.data(
                """
                source    \(base.name.short) in \(candidate.source.name), plus \(restored.changes) changes
                restored  \(restored.point.withAge)
                compared  \(problem.map { "FAIL: \($0)" } ?? match)
                time      \(ProgressLog.seconds(download)) to fetch, \(ProgressLog.seconds(start)) to start a member and compare it

                """)
            return problem == nil ? 0 : 1
        }
    }
}
