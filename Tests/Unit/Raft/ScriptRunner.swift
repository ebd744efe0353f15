// The sentences of the scripts. Each is a regular expression, in which `@` stands for one or more members.

import Foundation
import Primitives
import Raft

final class ScriptRunner {
    private typealias Member = InMemoryCluster.Member
    private typealias Notation = ScriptNotation

    private struct Sentence: Sendable {
        let pattern: NSRegularExpression
        /// Gets the text of each group, which is empty for an optional group that is absent.
        let perform: @Sendable (ScriptRunner, [String]) throws -> Void

        init(_ pattern: String, _ perform: @escaping @Sendable (ScriptRunner, [String]) throws -> Void) {
            let members = #"(\d(?:(?:, | and )\d)*|[Ee]verybody|[Tt]he leader)"#
            do { self.pattern = try NSRegularExpression(pattern: "^" + pattern.replacing("@", with: members) + "$") } catch {
                unreachable("\(pattern): \(error)")
            }
            self.perform = perform
        }

        func groups(in text: String) -> [String]? {
            pattern.firstMatch(in: text, range: NSRange(text.startIndex..., in: text)).map { match in
                (1..<match.numberOfRanges).map { Range(match.range(at: $0), in: text).map { String(text[$0]) } ?? "" }
            }
        }
    }

    /// More ticks than any election takes among members that hear each other.
    private static let longTime = 200

    private let cluster = InMemoryCluster()
    /// The disk of a member that has no entries yet.
    private var initialDisk = InMemoryCluster.Disk()
    private var lastOutcome = "none"
    private var lastToken: UInt64 = 0

    init(bugs: InjectedBugs) { cluster.settings.injectedBugs = bugs }

    func perform(_ text: String) throws {
        for assertion in Self.assertions {
            if let groups = assertion.groups(in: text) { return try assertion.perform(self, groups) }
        }
        for action in Self.lifecycle + Self.requests + Self.network + Self.time {
            guard let groups = action.groups(in: text) else { continue }
            cluster.history = []
            try action.perform(self, groups)
            return cluster.settle()
        }
        throw ScriptFailure("unknown sentence")
    }

    /// The members and the latest messages, for a failure message.
    var state: String {
        let members = cluster.all.map { member in
            "\(member.node.id.rawValue): " + Notation.properties(of: member).map { "\($0) \($1)" }.sorted().joined(separator: "; ")
        }
        return (members + cluster.history.suffix(20).map(Notation.describe)).joined(separator: "\n")
    }

    // MARK: Actions

    private static let lifecycle: [Sentence] = [
        Sentence("Pre-vote is off") { run, _ in run.cluster.settings.preVote = false },
        Sentence("Entries may be applied before they are synced") { run, _ in run.cluster.settings.appliesBeforeStable = true },
        Sentence(#"The limit on (.+) is (\d+)"#) { run, words in
            let limits: [String: WritableKeyPath<Settings, Int>] = [
                "bytes per append": \.appendBytesMax, "appends in flight": \.inflightMessagesMax, "bytes in flight": \.inflightBytesMax,
                "uncommitted bytes": \.uncommittedBytesMax, "waiting reads": \.readsMax,
            ]
            guard let limit = limits[words[0]] else { throw ScriptFailure("unknown limit") }
            run.cluster.settings[keyPath: limit] = Int(try Notation.number(words[1]))
        },
        Sentence("Members? @ starts?(?: with learners? @)?") { run, words in
            let (voters, learners) = (try run.ids(words[0]), try run.ids(words[1]))
            run.initialDisk.hardState.term = 1
            run.initialDisk.snapshot.metadata.confState = ConfState(voters: voters, learners: learners)
            for id in voters + learners { run.cluster.start(id, from: run.initialDisk) }
        },
        Sentence("Members @ bootstrap") { run, words in
            let ids = try run.ids(words[0])
            let log = Bootstrap.restart(members: ids.map { ($0, Bytes("add \($0.rawValue)".utf8)) })
            for id in ids { run.cluster.start(id, from: .init(hardState: log.hardState, entries: log.entries)) }
        },
        Sentence("@ starts? empty") { run, words in for id in try run.ids(words[0]) { run.cluster.start(id, from: run.initialDisk) } },
        Sentence(#"@ starts? in term (\d+) with the log (\[.*\])"#) { run, words in
            var disk = run.initialDisk
            (disk.hardState.term, disk.entries) = (try Notation.number(words[1]), try Notation.entries(words[2], after: 0))
            for id in try run.ids(words[0]) { run.cluster.start(id, from: disk) }
        },
        Sentence("@ crash(?:es)?") { run, words in try run.each(words[0]) { $0.isUp = false } },
        Sentence("@ restarts?") { run, words in try run.each(words[0]) { run.cluster.start($0.node.id, from: $0.durable) } },
        Sentence("The disk of @ is copied") { run, words in try run.each(words[0]) { $0.diskCopy = $0.durable } },
        Sentence("@ restarts? from the copy (with|without) the ack watermark") { run, words in
            try run.each(words[0]) { member in
                guard let disk = member.diskCopy else { throw ScriptFailure("there is no copy") }
                run.cluster.start(member.node.id, from: disk, watermark: words[1] == "with" ? member.node.ackWatermark : nil)
            }
        },
        Sentence("The disk of @ (stalls|resumes)") { run, words in try run.each(words[0]) { $0.hasStuckDisk = words[1] == "stalls" } },
        Sentence("The state machine of @ (stalls|resumes)") { run, words in
            try run.each(words[0]) { $0.node.isApplyPaused = words[1] == "stalls" }
        },
        Sentence("@ compacts?") { run, words in try run.each(words[0], run.cluster.compact) },
    ]

    private static let requests: [Sentence] = [
        Sentence("@ campaigns?") { run, words in try run.each(words[0]) { $0.node.campaign() } },
        Sentence(#"@ proposes (".+")"#) { run, words in
            for text in texts(words[1]) { try run.each(words[0]) { run.lastOutcome = "\($0.node.propose(Bytes(text.utf8)))" } }
        },
        Sentence("@ proposes to (?:leave the joint configuration|(.+))") { run, words in
            guard let change = ConfChange(words: words[1]) else { throw ScriptFailure("unknown change") }
            let kind: Entry.Kind = change.steps.count == 1 && change.transition == .auto ? .confChange : .confChangeV2
            try run.each(words[0]) { run.lastOutcome = "\($0.node.proposeConfChange(Bytes(words[1].utf8), kind: kind))" }
        },
        Sentence("@ requests a transfer to @") { run, words in try run.each(words[0]) { $0.node.transferLeader(to: try run.id(words[1])) }
        },
        Sentence("@ abdicates to @") { run, words in try run.each(words[0]) { $0.node.abdicate(to: try run.id(words[1])) } },
        Sentence("@ reports that it (is|is not) full") { run, words in
            var report = FollowerReport()
            report.isFull = words[1] == "is"
            try run.each(words[0]) { $0.node.report = report }
        },
        Sentence(#"A snapshot of @ costs (\d+) bytes"#) { run, words in
            try run.each(words[0]) { $0.node.snapshotCostBytes = Int(try Notation.number(words[1])) }
        },
        Sentence("@ reads") { run, words in
            run.lastToken += 1
            try run.each(words[0]) { run.lastOutcome = "\($0.node.readIndex(Bytes("read \(run.lastToken)".utf8)))" }
        },
    ]

    private static let network: [Sentence] = [
        Sentence("@ (?:is|are) (cut off|back)") { run, words in try run.each(words[0]) { $0.isCutOff = words[1] == "cut off" } },
        Sentence(#"Each (\w+) from @ to @ is delayed"#) { run, words in
            let kind = words[0] == "message" ? nil : try Notation.kind(words[0])
            let (senders, receivers) = (try run.ids(words[1]), try run.ids(words[2]))
            run.cluster.delays.append { (kind == nil || $0.kind == kind) && senders.contains($0.from) && receivers.contains($0.to) }
        },
        Sentence(#"The connections of @ take (\d+) bytes"#) { run, words in
            let room = Int(try Notation.number(words[1]))
            try run.each(words[0]) { $0.node.updateRoom { _ in room } }
        },
        Sentence("New messages are not delayed") { run, _ in run.cluster.delays = [] },
        Sentence("The (oldest )?delayed messages? (arrives?|are lost)") { run, words in
            try expect(!run.cluster.delayed.isEmpty, "there is none")
            let messages = words[0].isEmpty ? run.cluster.delayed : [run.cluster.delayed[0]]
            run.cluster.delayed.removeFirst(messages.count)
            if words[1] != "are lost" { for message in messages { run.cluster.deliver(message) } }
        },
        Sentence(#"@ receives (\w+) from @: (.+)"#) { run, words in
            let empty = try Message(Notation.kind(words[1]), to: run.id(words[0]), from: run.id(words[2]))
            var message = try Notation.setting(words[3], in: empty)
            if message.kind == .snapshot {
                var snapshot = run.initialDisk.snapshot
                (snapshot.metadata.index, snapshot.metadata.term) = (message.index, message.logTerm)
                message.snapshot = snapshot
            }
            try run.each(words[0]) { $0.node.step(message) }
        },
        Sentence("@ learns? that @ is (gone|unreachable)") { run, words in
            let other = try run.id(words[1])
            try run.each(words[0]) { if words[2] == "gone" { $0.node.reportGone(other) } else { $0.node.reportUnreachable(other) } }
        },
    ]

    private static let time: [Sentence] = [
        Sentence(#"(A|\d+) ticks? pass(?:es)?(?: on @)?"#) { run, words in
            let count = words[0] == "A" ? 1 : try Notation.number(words[0])
            for _ in 0..<count { run.cluster.tick(words[1].isEmpty ? run.cluster.all : try run.members(words[1])) }
        },
        Sentence("A long time passes") { run, _ in for _ in 0..<longTime { run.cluster.tick(run.cluster.all) } },
        Sentence("Time passes until there is a new leader") { run, _ in
            let term = run.cluster.leader?.node.term ?? 0
            var isElected: Bool { run.cluster.leader?.node.term ?? 0 > term }
            for _ in 0..<longTime where !isElected { run.cluster.tick(run.cluster.all) }
            try expect(isElected, "there is none")
        },
    ]

    // MARK: Assertions

    private static let assertions: [Sentence] = [
        Sentence("Nobody leads") { run, _ in try expect(run.cluster.leader == nil, "somebody does") },
        Sentence(#"@ leads(?: in term (\d+))?"#) { run, words in
            try expect(run.id("the leader") == run.id(words[0]), "another member does")
            if !words[1].isEmpty { try run.check("term", of: words[0], is: words[1]) }
        },
        Sentence("@ follows? @") { run, words in
            try run.check("role", of: words[0], is: "follower")
            try run.check("leader", of: words[0], is: "\(run.id(words[1]).rawValue)")
        },
        Sentence(#"@ (?:has|have) (nothing|".+")"#) { run, words in
            try run.each(words[0]) { try expect($0.texts == texts(words[1]), "\($0.node.id.rawValue) has \($0.texts)") }
        },
        Sentence(#"The outcome is (\w+)"#) { run, words in try expect(run.lastOutcome.prefix { $0 != "(" } == words[0], run.lastOutcome) },
        Sentence("The progress of @ is (.+)") { run, words in
            let id = try run.id(words[0])
            let progress = run.cluster.leader?.node.peerStatus.first { $0.id == id }.map {
                "\($0.state), match \($0.match), next \($0.next)"
            }
            try expect(progress == words[1], progress ?? "none")
        },
        Sentence("The (?!disk)(.+) of @ (?:is|are) (.+)") { run, words in try run.check(words[0], of: words[1], is: words[2]) },
        Sentence(#"@ sent (?:(no|\d+) )?(\w+?)s? to @(?:: (.+))?"#) { run, words in
            let kind = try Notation.kind(words[2])
            for sender in try run.ids(words[0]) {
                for receiver in try run.ids(words[3]) {
                    let sent = run.cluster.history.filter { $0.kind == kind && $0.from == sender && $0.to == receiver }
                    let count = try sent.count { try Notation.setting(words[4], in: $0) == $0 }
                    let wanted = words[1] == "no" ? 0 : Int(words[1])
                    try expect(wanted.map { count == $0 } ?? (count > 0), "\(sender.rawValue) sent \(count) to \(receiver.rawValue)")
                }
            }
        },
    ]

    private static func expect(_ isTrue: Bool, _ otherwise: String) throws {
        if !isTrue { throw ScriptFailure(otherwise) }
    }

    private func check(_ property: String, of names: String, is wanted: String) throws {
        try each(names) { member in
            let value = Notation.properties(of: member)[property] ?? "unknown"
            try Self.expect(value == wanted, "the \(property) of \(member.node.id.rawValue) is \(value)")
        }
    }

    // MARK: Parsing

    private static func texts(_ quoted: String) -> [String] {
        quoted == "nothing" ? [] : quoted.split(separator: ", ").map { String($0.dropFirst().dropLast()) }
    }

    private func ids(_ names: String) throws -> [MemberID] {
        switch names.lowercased() {
        case "everybody": return cluster.all.map { $0.node.id }
        case "the leader":
            guard let leader = cluster.leader else { throw ScriptFailure("nobody leads") }
            return [leader.node.id]
        default: return names.compactMap(\.wholeNumberValue).map { MemberID(UInt64($0)) }
        }
    }

    private func id(_ name: String) throws -> MemberID {
        let all = try ids(name)
        try Self.expect(all.count == 1, "\(name) is not one member")
        return all[0]
    }

    private func members(_ names: String) throws -> [Member] {
        try ids(names).map { id in
            guard let member = cluster.members[id] else { throw ScriptFailure("there is no member \(id.rawValue)") }
            return member
        }
    }

    private func each(_ names: String, _ body: (Member) throws -> Void) throws {
        for member in try members(names) { try body(member) }
    }
}
