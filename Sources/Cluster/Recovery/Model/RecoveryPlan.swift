// The result of `covey recover plan`, saved to a file so that the operator can review it and wait for hosts that may come back. The plan
// stays valid as long as the hosts still have the data it names.

import JSON
import Primitives

package struct RecoveryPlan: Sendable, Equatable {
    package static let format: Int64 = 1

    package struct Survivor: Sendable, Equatable {
        package var name: String
        package var end: OfflineMemberState.LogPosition

        package init(name: String, end: OfflineMemberState.LogPosition) {
            self.name = name
            self.end = end
        }
    }

    package struct Backup: Sendable, Equatable {
        package var timeline: ClusterID
        package var revision: Int64
        /// The Raft index that the restored data must include.
        package var index: LogIndex

        package init(timeline: ClusterID, revision: Int64, index: LogIndex) {
            (self.timeline, self.revision, self.index) = (timeline, revision, index)
        }
    }

    package var cluster: String
    /// The token of the timeline that ends.
    package var token: String
    /// When the plan was made, in seconds since 1970.
    package var made: Int64
    /// The member whose data is used, then the others that have data.
    package var survivors: [Survivor]
    /// Voters that have no data or are unreachable. By applying the plan, the operator confirms that they will stay off.
    package var lost: [String]
    /// The amount by which the restored revision is raised; see `RevisionBump`.
    package var bump: Int64
    /// Messages that describe the data loss.
    package var losses: [String]
    /// The hosts that are neither contacted nor believed.
    package var excluded: [String] = []
    /// If it is set, the data comes from the backups of this timeline up to this revision, and not from the best survivor.
    package var backup: Backup?

    package init(
        cluster: String, token: String, made: Int64, survivors: [Survivor], lost: [String], bump: Int64, losses: [String]
    ) {
        self.cluster = cluster
        self.token = token
        self.made = made
        self.survivors = survivors
        self.lost = lost
        self.bump = bump
        self.losses = losses
    }

    package var best: Survivor { survivors[0] }

    /// Why the plan must not be carried out in the present situation; nil when it may.
    package func objection(_ now: RecoveryAssessment) -> String? {
        let returned = now.voters.filter { voter in
            lost.contains(voter.name) && (voter.isRunning || voter.offlineState != nil)
        }.map(\.name)
        if !returned.isEmpty {
            return "\(returned.joined(separator: " and ")) came back and may have the writes that the plan would discard"
        }
        if case .hasQuorum = now.verdict { return "a majority of the voters still have their data, so no recovery is needed" }
        for survivor in survivors {
            guard let offlineState = now.ranked.first(where: { $0.name == survivor.name })?.offlineState else {
                return "the data of \(survivor.name) cannot be read any more"
            }
            // An excluded member may keep the quorum, and could otherwise invalidate every plan by writing.
            if offlineState.end < survivor.end || offlineState.end > survivor.end && excluded.isEmpty {
                return "the log of \(survivor.name) ends at \(offlineState.end) now, not at \(survivor.end)"
            }
        }
        // Among running members, the last entry may arrive in any order.
        let isBest =
            now.best?.name == best.name
            || !excluded.isEmpty && now.ranked.contains { $0.name == best.name && $0.offlineState?.end ?? best.end > best.end }
        return isBest ? nil : "the most recent data is now on \(now.best?.name ?? "no host"), not on \(best.name)"
    }

    // MARK: JSON

    package var json: JSONValue {
        .object([
            .init("schemaVersion", .number(Self.format)), .init("kind", .string("RecoveryPlan")), .init("cluster", .string(cluster)),
            .init("token", .string(token)), .init("made", .number(made)),
            .init(
                "survivors",
                .array(
                    survivors.map {
                        .object([
                            .init("name", .string($0.name)), .init("lastTerm", .number($0.end.term)),
                            .init("lastIndex", .number($0.end.index)),
                        ])
                    })),
            .init("lost", .array(lost.map { .string($0) })), .init("bumpRevision", .number(bump)),
            .init("losses", .array(losses.map { .string($0) })), .init("excluded", .array(excluded.map { .string($0) })),
            .init(
                "backup",
                backup.map {
                    .object([
                        .init("timeline", .string("\($0.timeline)")), .init("revision", .number($0.revision)),
                        .init("index", .number($0.index)),
                    ])
                } ?? .null),
        ])
    }

    /// Nil when the JSON is not a plan of this format.
    package init?(_ json: JSONValue) {
        guard json["schemaVersion"]?.int64 == Self.format, json["kind"]?.string == "RecoveryPlan", let cluster = json["cluster"]?.string,
            let token = json["token"]?.string, let made = json["made"]?.int64, let list = json["survivors"]?.array, !list.isEmpty,
            let lost = json["lost"]?.array, let bump = json["bumpRevision"]?.int64, bump > 0, let losses = json["losses"]?.array,
            let excluded = json["excluded"]?.array
        else { return nil }
        var survivors: [Survivor] = []
        for one in list {
            guard let name = one["name"]?.string, let term = one["lastTerm"]?.uint64, let index = one["lastIndex"]?.uint64 else {
                return nil
            }
            survivors.append(Survivor(name: name, end: OfflineMemberState.LogPosition(term: term, index: index)))
        }
        self.init(
            cluster: cluster, token: token, made: made, survivors: survivors, lost: lost.compactMap(\.string), bump: bump,
            losses: losses.compactMap(\.string))
        self.excluded = excluded.compactMap(\.string)
        guard let source = json["backup"], source != .null else { return }
        guard let id = source["timeline"]?.string.flatMap({ UInt64($0, radix: 16) }), let revision = source["revision"]?.int64,
            let index = source["index"]?.uint64
        else {
            return nil
        }
        backup = Backup(timeline: ClusterID(id), revision: revision, index: index)
    }
}
