// The JSON forms of a member, as used in configuration change entries, in `/members`, in the store, and when members publish their
// attributes. They must be exact to the byte, because entries made at the first start are part of every member's log.
//
//     {"id":13195394291058371180,"peerURLs":["http://127.0.0.1:2380"],"isLearner":true,"name":"n","clientURLs":["…"]}
//
// Absent when empty or false: isLearner, name, clientURLs. A promotion carries `"peerURLs":null` and `"isPromote":true`.

import JSON
import Primitives

extension MemberRecord {
    package var json: Bytes { GoJSON.object { write(to: &$0) } }

    private func write(to writer: inout JSONWriter) {
        writer.name("id")
        writer.number(id.rawValue)
        writer.strings("peerURLs", peerURLs)
        if isLearner {
            writer.name("isLearner")
            writer.bool(true)
        }
        writeAttributes(&writer)
    }

    private func writeAttributes(_ writer: inout JSONWriter) {
        if !name.isEmpty { writer.string("name", name) }
        if !clientURLs.isEmpty { writer.strings("clientURLs", clientURLs) }
    }

    /// The `context` field of the ConfChange that adds this member.
    package var additionContext: Bytes { json }

    /// The `context` field of the ConfChange that adds this learner. It has the proposer's --max-learners, so that all members come to the
    /// same result, whatever their own. etcd ignores that.
    func learnerContext(limit: Int) -> Bytes {
        GoJSON.object { writer in
            write(to: &writer)
            writer.name("learnersMax")
            writer.number(UInt64(clamping: limit))
        }
    }

    /// Nil for an entry that etcd or Covey 0.1.0 proposed.
    static func learnerLimit(in context: Bytes) -> Int? {
        guard let limit = GoJSON.parse(context)?.number("learnersMax"), limit > 0 else { return nil }
        return Int(clamping: limit)
    }

    package static func promotionContext(_ id: MemberID) -> Bytes {
        GoJSON.object { writer in
            writer.name("id")
            writer.number(id.rawValue)
            writer.strings("peerURLs", [])
            writer.name("isPromote")
            writer.bool(true)
        }
    }

    /// The `context` field of a ConfChange that updates peer URLs. It includes `isLearner`, because etcd before 3.5.30 overwrites that too.
    package static func updateContext(_ id: MemberID, peerURLs: [String], isLearner: Bool) -> Bytes {
        MemberRecord(id: id, peerURLs: peerURLs, isLearner: isLearner).json
    }

    /// The member's name and client URLs as JSON, the form in which a v2 request publishes them.
    package var attributesJSON: Bytes { GoJSON.object { writeAttributes(&$0) } }

    /// The member's peer URLs and learner flag as JSON: the `raftAttributes` in a Raft snapshot's membership data.
    package var raftAttributesJSON: Bytes {
        GoJSON.object { writer in
            writer.strings("peerURLs", peerURLs)
            if isLearner {
                writer.name("isLearner")
                writer.bool(true)
            }
        }
    }

    /// Nil when the text does not describe a member, because it is not a JSON object or a known field has the wrong type.
    package init?(json: Bytes) {
        guard let document = GoJSON.parse(json), let id = document.number("id"),
            let peerURLs = document.strings("peerURLs"), let isLearner = document.flag("isLearner"),
            let name = document.string("name"), let clientURLs = document.strings("clientURLs")
        else { return nil }
        self.init(id: MemberID(id), peerURLs: peerURLs, isLearner: isLearner, name: name, clientURLs: clientURLs)
    }

    /// Reads the name and the client URLs from a published document. False when it is invalid.
    package mutating func publish(attributesJSON: Bytes) -> Bool {
        guard let document = GoJSON.parse(attributesJSON), let name = document.string("name"),
            let clientURLs = document.strings("clientURLs")
        else { return false }
        self.name = name
        self.clientURLs = clientURLs
        return true
    }
}

extension Membership.Change {
    /// Decodes a ConfChange of type `kind` (0 add, 1 remove, 2 update, 3 add learner). Nil if its context is invalid or names another
    /// member. etcd crashes on such an entry, so no member can have applied it.
    package init?(kind: Int32, node: MemberID, context: Bytes) {
        if kind == 1 {
            self = .remove(node)
            return
        }
        guard let member = MemberRecord(json: context), member.id == node,
            let isPromote = GoJSON.parse(context)?.flag("isPromote")
        else { return nil }
        switch kind {
        case 0, 3: self = isPromote ? .promote(node) : .add(member)
        case 2: self = .update(node, peerURLs: member.peerURLs)
        default: return nil
        }
    }

    /// The kind and context of the entry that proposes this change.
    package func entry(isLearner: Bool, learnersMax: Int) -> (kind: Int32, context: Bytes?) {
        switch self {
        case .add(let member): member.isLearner ? (3, member.learnerContext(limit: learnersMax)) : (0, member.additionContext)
        case .promote(let id): (0, MemberRecord.promotionContext(id))
        case .remove: (1, nil)
        case .update(let id, let peerURLs): (2, MemberRecord.updateContext(id, peerURLs: peerURLs, isLearner: isLearner))
        }
    }
}

extension Membership {
    /// The list in the form of `GET /members`.
    package var membersJSON: Bytes {
        var text = Bytes("[".utf8)
        for (i, member) in members.enumerated() {
            if i > 0 { text.append(0x2c) }
            text += member.json
        }
        text.append(0x5d)
        return text
    }
}

extension Membership.Downgrade {
    package var json: Bytes {
        GoJSON.object { writer in
            writer.string("target-version", target)
            writer.name("enabled")
            writer.bool(isEnabled)
        }
    }

    package init?(json: Bytes) {
        guard let document = GoJSON.parse(json), let target = document.string("target-version"),
            let isEnabled = document.flag("enabled")
        else { return nil }
        self.init(isEnabled: isEnabled, target: target)
    }
}
