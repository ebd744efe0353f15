// How scripts write numbers, logs, messages and the state of a member.

import Primitives
import Raft

struct ScriptFailure: Error, CustomStringConvertible {
    var description: String
    init(_ description: String) { self.description = description }
}

enum ScriptNotation {
    static func number(_ text: some StringProtocol) throws -> UInt64 {
        guard let value = UInt64(text) else { throw ScriptFailure("\(text) is not a number") }
        return value
    }

    static func list(_ numbers: [UInt64]) -> String { "[" + numbers.map(String.init).joined(separator: " ") + "]" }

    /// Parses a list of terms, such as "[1 1 2]", into entries without payloads.
    static func entries(_ terms: some StringProtocol, after index: LogIndex) throws -> [Entry] {
        try zip((index + 1)..., terms.split { "[ ]".contains($0) }).map { Entry(term: try number($1), index: $0) }
    }

    static func kind(_ name: String) throws -> Message.Kind {
        guard let kind = Message.Kind.allCases.first(where: { "\($0)" == name }) else { throw ScriptFailure("no message is a \(name)") }
        return kind
    }

    /// Returns the message with some fields replaced, such as "term 2, index 1, entries [2 2]".
    static func setting(_ fields: String, in original: Message) throws -> Message {
        var message = original
        for field in fields.split(separator: ", ") {
            let name = field.prefix { $0 != " " }
            let value = field.dropFirst(name.count + 1)
            switch name {
            case "term": message.term = try number(value)
            case "index": message.index = try number(value)
            case "logTerm": message.logTerm = try number(value)
            case "commit": message.commit = try number(value)
            case "hint": message.rejectHint = try number(value)
            case "accepted", "rejected": message.reject = name == "rejected"
            case "round": message.context = Bytes(bigEndian: try number(value))
            case "context": message.context = Bytes(value.utf8)
            case "data": message.entries = [Entry(data: Bytes(value.utf8))]
            case "entries":
                // Scripts do not state payloads, so entries with these terms stay as they are.
                if list(message.entries.map(\.term)) != value { message.entries = try entries(value, after: message.index) }
            default: throw ScriptFailure("a message has no \(name)")
            }
        }
        return message
    }

    static func describe(_ message: Message) -> String {
        "\(message.from.rawValue) sent \(message.kind) to \(message.to.rawValue): term \(message.term), index \(message.index), "
            + "logTerm \(message.logTerm), entries \(list(message.entries.map(\.term))), commit \(message.commit)"
            + (message.reject ? ", rejected, hint \(message.rejectHint)" : "")
    }

    /// What "The ... of 1 is ..." can ask for.
    static func properties(of member: InMemoryCluster.Member) -> [String: String] {
        func name(_ id: MemberID) -> String { id == .none ? "none" : "\(id.rawValue)" }
        let state = member.node.confState
        let groups = [("voters", state.voters), ("outgoing", state.votersOutgoing), ("learners", state.learners)].filter { !$1.isEmpty }
        let log = (member.node.firstIndex..<member.node.lastIndex + 1).compactMap { member.node.term(at: $0) }
        return [
            "role": "\(member.node.role)", "term": "\(member.node.term)", "vote": name(member.node.vote),
            "leader": name(member.node.leader), "log": list(log), "synced log": list(member.durable.entries.map(\.term)),
            "commit index": "\(member.node.commitIndex)", "snapshot index": "\(member.node.firstIndex - 1)",
            "read indexes": list(member.readIndexes), "fence": member.node.fencedAfter.map { "after term \($0)" } ?? "none",
            "configuration": groups.map { "\($0) \(list($1.map(\.rawValue)))" }.joined(separator: ", "),
            "last rejection": member.node.rejections == 0 ? "none" : "\(member.node.lastRejection)",
        ]
    }
}
