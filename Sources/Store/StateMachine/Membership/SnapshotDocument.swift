// The membership data in a Raft snapshot: members, removed members and the cluster version, as a JSON tree. It is the format of etcd's v2
// store, from which etcd up to 3.5 still reads its membership (docs/spec/apply.md#member-lists).
//
//     /0/members/<id>/raftAttributes   {"peerURLs":[...],"isLearner":true}
//     /0/members/<id>/attributes       {"name":"n","clientURLs":[...]}      once the member has published them
//     /0/removed_members/<id>
//     /0/version                       3.5.0
//     /1                               (users' data in that store; empty)
//
// We write the smallest form that real members of 3.4.23 and 3.5.1 were seen to accept and work with. It has no WatcherHub, because
// an incomplete one makes them crash later.

import Compatibility
import JSON
import Primitives

/// Why the membership data in a Raft snapshot cannot be used.
package enum SnapshotMembershipError: Error, Equatable, CustomStringConvertible {
    case notJSON
    case noRoot
    case badMember(path: String)
    case badVersion(String)
    /// The snapshot contains v2 API keys, which would be lost because Covey does not store them.
    case holdsUserData

    package var description: String {
        switch self {
        case .notJSON: "the snapshot's membership data is not valid JSON"
        case .noRoot: "the snapshot's membership data has no member list"
        case .badMember(let path): "the snapshot's membership data is damaged at \(path)"
        case .badVersion(let text): "the cluster version in the snapshot, \(text), is not a valid version number"
        case .holdsUserData:
            "detected disallowed custom content in v2store for stage --v2-deprecation=write-only: the snapshot holds keys of the v2 API, "
                + "which this server does not keep"
        }
    }
}

extension Membership {
    package var snapshotDocument: Bytes {
        var tree = V2StoreNode.directory([:])
        for member in members {
            let path = ["0", "members", member.id.description]
            tree.set(path + ["raftAttributes"], String(decoding: member.raftAttributesJSON, as: UTF8.self))
            if member.isStarted {
                tree.set(path + ["attributes"], String(decoding: member.attributesJSON, as: UTF8.self))
            }
        }
        for id in removed { tree.set(["0", "removed_members", id.description], "") }
        if let version { tree.set(["0", "version"], version.description) }
        tree.makeDirectory(["0", "members"])
        tree.makeDirectory(["1"])
        return GoJSON.object { writer in
            writer.name("Root")
            tree.write(path: "/", &writer)
        }
    }

    /// Decodes the members, the removed members and the cluster version from a Raft snapshot's membership data.
    package init(learnersMax: Int = learnersMaxDefault, snapshotDocument: Bytes, dropsV2Keys: Bool = false) throws(SnapshotMembershipError)
    {
        guard let document = GoJSON.parse(snapshotDocument) else { throw .notJSON }
        guard let root = document["Root"], let base = root.child("0") else { throw .noRoot }
        if !dropsV2Keys, let users = root.child("1"), !users.children.isEmpty { throw .holdsUserData }

        var members: [MemberRecord] = []
        for (name, node) in base.child("members")?.children ?? [] {
            members.append(try Membership.member(name, node))
        }
        var removed: Set<MemberID> = []
        for (name, _) in base.child("removed_members")?.children ?? [] {
            guard let id = MemberID(hexadecimal: name) else { throw .badMember(path: "/0/removed_members/\(name)") }
            removed.insert(id)
        }
        var version: ClusterVersion?
        if let text = base.child("version")?.string("Value") {
            guard let parsed = ClusterVersion(text) else { throw .badVersion(text) }
            version = parsed
        }
        self.init(learnersMax: learnersMax, members: members, removed: removed, version: version)
    }

    private static func member(_ name: String, _ node: JSONValue) throws(SnapshotMembershipError) -> MemberRecord {
        let damaged = SnapshotMembershipError.badMember(path: "/0/members/\(name)")
        guard let id = MemberID(hexadecimal: name),
            let raftText = node.child("raftAttributes")?.string("Value"),
            let raft = GoJSON.parse(Bytes(raftText.utf8)), let peerURLs = raft.strings("peerURLs"),
            let isLearner = raft.flag("isLearner")
        else { throw damaged }
        var member = MemberRecord(id: id, peerURLs: peerURLs, isLearner: isLearner)
        if let text = node.child("attributes")?.string("Value") {
            guard member.publish(attributesJSON: Bytes(text.utf8)) else { throw damaged }
        }
        return member
    }
}

extension JSONValue {
    /// The children of a v2 store node, by name. Unlike Go struct fields, these map keys are case-sensitive.
    fileprivate var children: [(String, JSONValue)] {
        (self["Children"]?.members ?? []).map { ($0.name, $0.value) }
    }

    fileprivate func child(_ name: String) -> JSONValue? { children.last { $0.0 == name }?.1 }
}

/// A node of etcd's v2 store tree, built in order to encode a snapshot's membership data.
private enum V2StoreNode {
    case leaf(String)
    case directory([String: V2StoreNode])

    mutating func set(_ path: [String], _ value: String) {
        change(path[...]) { $0 = .leaf(value) }
    }

    mutating func makeDirectory(_ path: [String]) { change(path[...]) { _ in } }

    private mutating func change(_ path: ArraySlice<String>, _ body: (inout V2StoreNode) -> Void) {
        guard let name = path.first else { return body(&self) }
        guard case .directory(var children) = self else { unreachable("a leaf has nothing below it") }
        children[name, default: .directory([:])].change(path.dropFirst(), body)
        self = .directory(children)
    }

    func write(path: String, _ writer: inout JSONWriter) {
        writer.beginObject()
        writer.string("Path", path)
        switch self {
        case .leaf(let value):
            writer.string("Value", value)
        case .directory(let children):
            writer.name("Children")
            writer.beginObject()
            for (name, child) in children.sorted(by: { precedes(Bytes($0.key.utf8), Bytes($1.key.utf8)) }) {
                writer.name(name)
                child.write(path: path == "/" ? "/" + name : path + "/" + name, &writer)
            }
            writer.endObject()
        }
        writer.endObject()
    }
}
