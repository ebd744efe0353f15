// The state of a member as read from its files, without starting it: the end of its log, its commit index, its store's revision, and the
// ack watermarks it has recorded for the other members. Disaster recovery is based on these numbers.
//
//     covey util inspect /var/lib/covey/main -w json       prints the JSON that `init(_:)` parses

import JSON
import Primitives

package struct OfflineMemberState: Sendable, Equatable {
    /// The last entry of a log. Of two logs, the one with the greater end contains every entry of the other that may have been
    /// committed. Raft uses the same rule for votes.
    package struct LogPosition: Sendable, Hashable, Comparable, CustomStringConvertible {
        package var term: Term
        package var index: LogIndex

        package init(term: Term = 0, index: LogIndex = 0) {
            self.term = term
            self.index = index
        }

        package static func < (a: LogPosition, b: LogPosition) -> Bool { (a.term, a.index) < (b.term, b.index) }
        package var description: String { "entry \(index) of term \(term)" }
    }

    package struct Member: Sendable, Equatable {
        package var id: MemberID
        package var name: String
        package var peerURLs: [String]
        package var isLearner: Bool

        package init(id: MemberID, name: String, peerURLs: [String], isLearner: Bool = false) {
            self.id = id
            self.name = name
            self.peerURLs = peerURLs
            self.isLearner = isLearner
        }
    }

    /// An ack watermark: the member has acknowledged this entry and all before it. Recorded by a peer or in its own watermark file.
    package struct AckWatermark: Sendable, Equatable {
        package var member: MemberID
        /// The last term in which the member took part, and its vote there.
        package var term: Term
        package var vote: MemberID
        package var end: LogPosition

        package init(member: MemberID, term: Term, vote: MemberID, end: LogPosition) {
            self.member = member
            self.term = term
            self.vote = vote
            self.end = end
        }
    }

    /// The engine that wrote the data: covey or etcd.
    package var engine: String
    package var member: MemberID
    package var cluster: ClusterID
    package var term: Term
    package var vote: MemberID
    /// The log is known to be committed at least up to this index.
    package var commit: LogIndex
    package var end: LogPosition
    /// The store contains the log up to this entry.
    package var applied: LogIndex
    /// The store's revision; nil while a server has exclusive use of the store.
    package var revision: Int64?
    /// The members according to the store.
    package var members: [Member]
    package var acknowledged: [AckWatermark]
    /// The last term in which the member recorded that it was leader; 0 if never.
    package var lastLeaderTerm: Term
    /// The member is fenced: it lost entries that it had acknowledged, and does not vote until it has them again.
    package var isFenced: Bool
    /// The store is known to be damaged, so no cluster can be restored from it.
    package var isDamaged = false
    /// When the store was last written, in seconds since 1970.
    package var changed: Int64
    /// The size of log and store on the disk.
    package var bytes: UInt64

    package init(
        engine: String, member: MemberID, cluster: ClusterID, term: Term, vote: MemberID, commit: LogIndex, end: LogPosition,
        applied: LogIndex,
        revision: Int64?, members: [Member], acknowledged: [AckWatermark] = [], lastLeaderTerm: Term = 0, isFenced: Bool = false,
        changed: Int64 = 0, bytes: UInt64 = 0
    ) {
        self.engine = engine
        self.member = member
        self.cluster = cluster
        self.term = term
        self.vote = vote
        self.commit = commit
        self.end = end
        self.applied = applied
        self.revision = revision
        self.members = members
        self.acknowledged = acknowledged
        self.lastLeaderTerm = lastLeaderTerm
        self.isFenced = isFenced
        self.changed = changed
        self.bytes = bytes
    }

    package var voters: [Member] { members.filter { !$0.isLearner } }

    /// The highest revision that applying the rest of the log can reach; an entry creates at most one.
    package var revisionMax: Int64? { revision.map { Int64(clamping: Int128($0) + Int128(end.index - min(end.index, applied))) } }
}

// MARK: JSON

extension OfflineMemberState {
    package var json: JSONValue {
        func id(_ number: UInt64) -> JSONValue { .string(String(number, radix: 16)) }
        var all: [JSONValue.Member] = [
            .init("schemaVersion", .number(1)), .init("engine", .string(engine)), .init("member", id(member.rawValue)),
            .init("cluster", id(cluster.rawValue)), .init("term", .number(term)), .init("vote", id(vote.rawValue)),
            .init("commit", .number(commit)),
        ]
        all += self.end.members + [.init("applied", .number(applied))]
        if let revision { all.append(.init("revision", .number(revision))) }
        all += [
            .init(
                "members",
                .array(
                    members.map { member in
                        .object([
                            .init("id", id(member.id.rawValue)), .init("name", .string(member.name)),
                            .init("peerURLs", .array(member.peerURLs.map { .string($0) })), .init("isLearner", .bool(member.isLearner)),
                        ])
                    })),
            .init(
                "acknowledged",
                .array(
                    acknowledged.map { one in
                        .object(
                            [
                                .init("member", id(one.member.rawValue)), .init("term", .number(one.term)),
                                .init("vote", id(one.vote.rawValue)),
                            ] + one.end.members)
                    })),
            .init("lastLeaderTerm", .number(lastLeaderTerm)), .init("isFenced", .bool(isFenced)), .init("changed", .number(changed)),
            .init("bytes", .number(bytes)),
        ]
        if isDamaged { all.append(.init("isDamaged", .bool(true))) }
        return .object(all)
    }

    /// Nil when the JSON is not such a document.
    package init?(_ json: JSONValue) {
        func id(_ json: JSONValue, _ name: String) -> UInt64? { json[name]?.string.flatMap { UInt64($0, radix: 16) } }
        guard let engine = json["engine"]?.string, let member = id(json, "member"), let cluster = id(json, "cluster"),
            let term = json["term"]?.uint64, let vote = id(json, "vote"), let commit = json["commit"]?.uint64, let end = LogPosition(json),
            let applied = json["applied"]?.uint64, let list = json["members"]?.array, let watermarks = json["acknowledged"]?.array,
            let isFenced = json["isFenced"]?.bool, let changed = json["changed"]?.int64, let bytes = json["bytes"]?.uint64
        else { return nil }
        var members: [Member] = []
        for one in list {
            guard let number = id(one, "id"), let name = one["name"]?.string, let urls = one["peerURLs"]?.array,
                let isLearner = one["isLearner"]?.bool
            else { return nil }
            members.append(Member(id: MemberID(number), name: name, peerURLs: urls.compactMap(\.string), isLearner: isLearner))
        }
        var acknowledged: [AckWatermark] = []
        for one in watermarks {
            guard let number = id(one, "member"), let term = one["term"]?.uint64, let vote = id(one, "vote"), let end = LogPosition(one)
            else {
                return nil
            }
            acknowledged.append(AckWatermark(member: MemberID(number), term: term, vote: MemberID(vote), end: end))
        }
        self.init(
            engine: engine, member: MemberID(member), cluster: ClusterID(cluster), term: term, vote: MemberID(vote), commit: commit,
            end: end, applied: applied, revision: json["revision"]?.int64, members: members, acknowledged: acknowledged,
            lastLeaderTerm: json["lastLeaderTerm"]?.uint64 ?? 0, isFenced: isFenced, changed: changed, bytes: bytes)
        isDamaged = json["isDamaged"]?.bool ?? false
    }
}

extension OfflineMemberState.LogPosition {
    fileprivate var members: [JSONValue.Member] { [.init("lastTerm", .number(term)), .init("lastIndex", .number(index))] }

    fileprivate init?(_ json: JSONValue) {
        guard let term = json["lastTerm"]?.uint64, let index = json["lastIndex"]?.uint64 else { return nil }
        self.init(term: term, index: index)
    }
}
