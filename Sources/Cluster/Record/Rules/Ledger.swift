// The membership record of the cluster that exists, as opposed to the desired one. It is `pending` during bootstrap and `active` once the
// cluster has been verified; from then on members start as `existing`. Whether a cluster is new is never inferred from which members
// respond, because a wrong guess causes split brain.

import AgentProtocol
import BackupModel
import Inventory
import JSON
import Primitives

package struct Ledger: Sendable, Equatable {
    package enum State: String, Sendable { case pending, active }

    package struct Member: Sendable, Equatable {
        package var name: String
        package var peerURL: String
        /// The member has joined as a voter, so it should have data.
        package var wasStarted = false
        /// The member's ID in hexadecimal; empty until the bootstrap has been verified.
        package var id = ""
        /// Its removal was decided, and may happen at any time. It is never taken back.
        package var isLeaving = false

        /// 0 until the bootstrap has been verified.
        package var memberID: UInt64 { UInt64(id, radix: 16) ?? 0 }

        package init(name: String, peerURL: String, wasStarted: Bool = false, id: String = "") {
            self.name = name
            self.peerURL = peerURL
            self.wasStarted = wasStarted
            self.id = id
        }

        /// The host as an inventory would describe it, for use without an inventory. The client port is a guess.
        package func host(clientPort: Int) -> Inventory.Host {
            var address = peerURL.split(separator: "/").last.map(String.init) ?? peerURL
            var port = 0
            if let colon = address.lastIndex(of: ":"), let number = Int(address[address.index(after: colon)...]) {
                port = number
                address = String(address[..<colon])
            }
            if address.hasPrefix("[") && address.hasSuffix("]") { address = String(address.dropFirst().dropLast()) }
            var host = Inventory.Host(name: name, address: address, clientPort: clientPort, peerPort: port)
            host.peersUseTLS = !peerURL.hasPrefix("http://")
            return host
        }
    }

    package static let format = 1

    package var cluster: String
    package var state: State
    /// The cluster token: a random string that is new for each bootstrap.
    package var token: String
    /// The cluster's ID in hexadecimal; empty until the bootstrap has been verified.
    package var clusterID = ""
    /// When the timeline began, in seconds since 1970. It orders the timelines: a restored one begins after its predecessor.
    package var bootstrapped: Int64 = 0
    /// Goes up with each inventory that takes effect.
    package var generation: Int64
    /// The digest of the inventory in effect.
    package var digest: InventoryDigest
    package var members: [Member]
    /// Clients are not admitted yet, because the cluster is still being rebuilt from a copy of its data.
    package var isClosed = false
    /// A migration has converted a member, and the members may still run different engines.
    package var isMigrating = false
    /// The timeline and the revision whose data a recovery has continued with; nil if there is none, or it is unknown.
    package var branch: BackupManifest.Branch?

    /// The ledger of a cluster that is about to be created.
    package static func pending(_ inventory: Inventory, token: String) -> Ledger {
        Ledger(
            cluster: inventory.name, state: .pending, token: token, generation: max(1, inventory.generation),
            digest: inventory.digest,
            members: inventory.voters.map { Member(name: $0.name, peerURL: $0.peerURL) })
    }

    /// Whether the host is a member. Compares addresses, because a renamed host is still the same member.
    package func has(_ host: Inventory.Host) -> Bool { members.contains { $0.peerURL == host.peerURL } }

    /// Whether the host has a member whose addition was completed.
    package func hasStarted(_ host: Inventory.Host) -> Bool { members.contains { $0.peerURL == host.peerURL && $0.wasStarted } }

    package func member(named name: String) -> Member? { members.first { $0.name == name } }

    /// The members whose addition was completed.
    package var voters: [Member] { members.filter(\.wasStarted) }

    package var timeline: AgentPB.Timeline { AgentPB.Timeline(token: token, clusterId: UInt64(clusterID, radix: 16) ?? 0) }

    /// Counts exactly the members with these IDs as voters.
    package mutating func setVoters(_ ids: [UInt64]) {
        for index in members.indices { members[index].wasStarted = ids.contains(members[index].memberID) }
    }

    package mutating func update(_ name: String, _ change: (inout Member) -> Void) {
        if let index = members.firstIndex(where: { $0.name == name }) { change(&members[index]) }
    }

    /// Puts an inventory into effect, with a new generation when it differs from the last one.
    package mutating func adopt(_ inventory: Inventory) {
        if inventory.digest != digest { generation = max(generation + 1, inventory.generation) }
        generation = max(generation, inventory.generation)
        digest = inventory.digest
    }

    // MARK: JSON

    package var json: JSONValue {
        // Optional fields are omitted when unset, so that existing ledgers stay byte-identical.
        var more: [JSONValue.Member] = [("closed", isClosed), ("migrating", isMigrating)].filter(\.1).map { .init($0.0, .bool(true)) }
        if let branch { more += [.init("parentID", .number(branch.parent)), .init("branchRevision", .number(branch.revision))] }
        return .object(
            [
                .init("format", .number(Self.format)), .init("cluster", .string(cluster)),
                .init("state", .string(state.rawValue)),
                .init("token", .string(token)), .init("clusterID", .string(clusterID)),
                .init("bootstrapped", .number(bootstrapped)), .init("generation", .number(generation)),
                .init("digest", .string(digest.hex)),
                .init(
                    "members",
                    .array(
                        members.map { member in
                            .object(
                                [
                                    .init("name", .string(member.name)), .init("peerURL", .string(member.peerURL)),
                                    .init("wasStarted", .bool(member.wasStarted)), .init("id", .string(member.id)),
                                ] + (member.isLeaving ? [.init("isLeaving", .bool(true))] : []))
                        })),
            ] + more)
    }

    /// Nil when the JSON is not a ledger of this format.
    package init?(_ json: JSONValue) {
        guard json["format"]?.int64 == Int64(Self.format), let cluster = json["cluster"]?.string,
            let state = json["state"]?.string.flatMap(State.init(rawValue:)), let token = json["token"]?.string,
            let clusterID = json["clusterID"]?.string, let bootstrapped = json["bootstrapped"]?.int64,
            let generation = json["generation"]?.int64, let digest = json["digest"]?.string,
            let list = json["members"]?.array
        else { return nil }
        var members: [Member] = []
        for item in list {
            guard let name = item["name"]?.string, let url = item["peerURL"]?.string,
                let wasStarted = item["wasStarted"]?.bool, let id = item["id"]?.string
            else { return nil }
            members.append(Member(name: name, peerURL: url, wasStarted: wasStarted, id: id))
            members[members.count - 1].isLeaving = item["isLeaving"]?.bool ?? false
        }
        self.init(
            cluster: cluster, state: state, token: token, clusterID: clusterID, bootstrapped: bootstrapped,
            generation: generation, digest: InventoryDigest(hex: digest), members: members)
        (isClosed, isMigrating) = (json["closed"]?.bool ?? false, json["migrating"]?.bool ?? false)
        if let parent = json["parentID"]?.uint64, let revision = json["branchRevision"]?.int64 {
            branch = .init(parent: parent, revision: revision)
        }
    }

    package init(
        cluster: String, state: State, token: String, clusterID: String = "", bootstrapped: Int64 = 0,
        generation: Int64,
        digest: InventoryDigest, members: [Member]
    ) {
        self.cluster = cluster
        self.state = state
        self.token = token
        self.clusterID = clusterID
        self.bootstrapped = bootstrapped
        self.generation = generation
        self.digest = digest
        self.members = members
    }
}

extension Ledger {
    /// Nil when the text is empty or not a ledger.
    package init?(text: String) {
        guard !text.isEmpty, let json = try? JSONValue(parsing: text) else { return nil }
        self.init(json)
    }
}

extension Inventory.Engine {
    package var name: String { binary == nil ? "covey" : "etcd" }
}

extension Inventory {
    /// Whether the members cannot be closed to clients during a bootstrap or a recovery.
    package var admitsClientsEarly: Bool { engine.binary != nil || clientCA.externalDirectory != nil || clientCA.isNone }
}
