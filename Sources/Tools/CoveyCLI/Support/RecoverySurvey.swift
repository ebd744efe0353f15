// Gathers every source that `covey recover plan` can choose from, and shows them side by side.

import Backup
import BackupModel
import Formats
import IO
import Operations
import Primitives
import RecoveryModel
import Rules

struct RecoverySurvey: Sendable {
    private(set) var sources: [RecoverySource] = []
    /// What could not be inspected.
    private(set) var problems: [String] = []
    /// The last timeline that has authenticated backups.
    private(set) var newestTimeline: TimelineHistory.Entry?
    /// Inspecting an entry reads its whole log.
    private static let quarantinedPerHost = 3

    init(_ command: ClusterCommand, _ planner: RecoveryPlanner, _ assessment: RecoveryAssessment, _ view: ClusterView) async {
        async let backups = runBlocking { Self.backups(command) }
        for voter in assessment.ranked {
            guard let state = voter.offlineState else { continue }
            sources.append(RecoverySource(.member(host: voter.name), state, liveRevision: view.members[voter.name]?.facts?.revision))
        }
        for host in view.agents.keys.sorted() {
            do throws(OperationError) {
                for entry in try await planner.quarantine(on: host).sorted(by: { $0.time > $1.time }).prefix(Self.quarantinedPerHost) {
                    let state = try await planner.offlineState(host, quarantined: entry.name)
                    sources.append(RecoverySource(.quarantine(host: host, entry: entry.name), state))
                }
            } catch { problems.append("quarantined data on \(host) was not inspected: \(error.text)") }
        }
        let found = await backups
        sources += found.sources
        problems += found.problems
        newestTimeline = found.newest
    }

    /// Reads the changes after the last full backup of each timeline, so that the revision is proven.
    private static func backups(_ command: ClusterCommand) -> (
        sources: [RecoverySource], problems: [String], newest: TimelineHistory.Entry?
    ) {
        guard command.inventory.backup != nil || command.values.isSet("target") else { return ([], [], nil) }
        let catalog: BackupCatalog
        do { catalog = try BackupSource(command.values, command.file, excluded: command.values.list("exclude")).catalog() } catch {
            return ([], ["the backups were not inspected: \(error)"], nil)
        }
        var (sources, problems) = ([RecoverySource](), catalog.failures.map { "backups were not inspected: \($0)" })
        for target in catalog.sources {
            problems += target.listing.damage.map { "\(target.name): \($0)" }
            problems += Set(target.listing.rejected.map { "some backups in \(target.name) are not authenticated: \($0.reason)" }).sorted()
            for timeline in catalog.history.entries.map(\.timeline) {
                var usable: RestoreChain?
                for planned in target.listing.chains(to: .newest, in: timeline) where usable == nil {
                    do throws(ArchiveError) {
                        usable = try target.archive.replanning(planned) { chain throws(ArchiveError) in
                            try target.archive.checkPresence(of: chain.base)
                            return chain
                        }
                    } catch { problems.append("\(target.name): \(error)") }
                }
                guard let chain = usable else { continue }
                do throws(ArchiveError) {
                    let end = try target.archive.reach(of: chain)
                    sources.append(
                        RecoverySource(
                            .backup(target: target.name, isEncrypted: chain.base.isEncrypted), timeline: ClusterID(timeline.id),
                            revision: end.point.revision, time: end.point.moment.seconds, index: end.point.index, term: end.term))
                    problems += end.damage.prefix(1).map { "\(target.name): \($0)" }
                } catch { problems.append("backups were not inspected: \(error)") }
            }
        }
        return (sources, problems, TimelineHistory(catalog.sources.flatMap(\.listing.manifests)).entries.last)
    }

    func member(_ host: String) -> RecoverySource? { sources.first { $0.kind == .member(host: host) } }

    func text(current: ClusterID, chosen: RecoverySource?) -> String {
        var table = TableOutput(["SOURCE", "TIMELINE", "REVISION", "AS OF", "KNOWN LOSS", ""])
        for source in sources.sorted(by: { ($0.timeline == current ? 1 : 0, $0.revision) > ($1.timeline == current ? 1 : 0, $1.revision) })
        {
            let loss = sources.best(aheadOf: source)?.lead(over: source)
            table.add(
                [
                    source.name, String(hex16(source.timeline.rawValue).prefix(8)), source.revisionText,
                    source.time > 0 ? UTCTime.stamp(source.time.bounded) : "unknown",
                    source.timeline != current ? "the current timeline" : loss ?? "-",
                    source == chosen ? "chosen" : "",
                ], nil)
        }
        return (table.isEmpty ? "" : table.text) + problems.map { "! \($0)\n" }.joined() + "\n"
    }
}
