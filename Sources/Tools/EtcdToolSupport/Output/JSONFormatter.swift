// Prints one line of JSON, as Go prints the structs of etcd's client. Most are the messages themselves; leases, watches and member
// lists with hexadecimal ids have a form of their own.

import JSON
import Primitives
import Protobuf

struct JSONFormatter {
    private let hex: Bool
    private let conventions: ReleaseOutputConventions
    private var json = JSONWriter(escapesHTML: true)

    init(_ style: OutputStyle) {
        hex = style.hex
        conventions = style.conventions
    }

    func render(_ reply: CommandOutput) -> Bytes {
        var text = self
        text.write(reply)
        return text.json.bytes + [0x0a]
    }

    private mutating func write(_ reply: CommandOutput) {
        switch reply {
        case .put(let response): message(response)
        case .get(let response): message(response)
        case .delete(let response): message(response)
        case .transaction(let response): message(response)
        case .watch(let watch): write(watch)

        case .leaseGrant(let lease):
            flat(lease.header) { json in
                json.name("ID")
                json.number(lease.id)
                json.name("TTL")
                json.number(lease.ttl)
                json.name("Error")
                json.string(lease.error)
            }
        case .leaseRevoke(_, let response): message(response)
        case .leaseKeepAlive(let lease):
            flat(lease.header) { json in
                json.name("ID")
                json.number(lease.id)
                json.name("TTL")
                json.number(lease.ttl)
            }
        case .leaseTimeToLive(let lease, _): write(lease)
        case .leaseList(let list): write(list)

        case .memberAdd(_, let response) where hex && conventions.hasHexMembers:
            members(response.header, response.members, added: response.member)
        case .memberRemove(_, let response) where hex && conventions.hasHexMembers: members(response.header, response.members)
        case .memberUpdate(_, let response) where hex && conventions.hasHexMembers: members(response.header, response.members)
        case .memberPromote(_, let response) where hex && conventions.hasHexMembers: members(response.header, response.members)
        case .memberList(let list) where hex && conventions.hasHexMembers: members(list.header, list.members)
        case .memberAdd(_, let response): message(response)
        case .memberRemove(_, let response): message(response)
        case .memberUpdate(_, let response): message(response)
        case .memberPromote(_, let response): message(response)
        case .memberList(let list): hex ? writeHex(list) : message(list)

        case .endpointHealth(let checks): array(checks) { json, check in json.health(check) }
        case .endpointStatus(let statuses):
            let shown = statuses.map { ($0.endpoint, known($0.status)) }
            array(shown) { json, entry in json.entry(entry.0, "Status", entry.1) }
        case .endpointHashKV(let hashes):
            let shown = hashes.map { ($0.endpoint, known($0.hash)) }
            array(shown) { json, entry in json.entry(entry.0, "HashKV", entry.1) }

        case .moveLeader(_, _, let response): message(response)
        case .alarms(let response): message(response)
        case .downgrade(_, let response): message(response)
        case .snapshotStatus(let status):
            json.beginObject()
            json.name("hash")
            json.number(status.hash)
            json.name("revision")
            json.number(status.revision)
            json.name("totalKey")
            json.number(status.totalKeys)
            json.name("totalSize")
            json.number(status.totalBytes)
            if conventions.showsStorage {
                json.name("version")
                json.string(status.version)
            }
            json.endObject()

        case .roleAdd(_, let response): message(response)
        case .roleGet(_, let response): message(response)
        case .roleDelete(_, let response): message(response)
        case .roleList(let response): message(response)
        case .roleGrant(_, let response): message(response)
        case .roleRevoke(_, _, _, let response): message(response)
        case .userAdd(_, let response): message(response)
        case .userGet(_, let response): message(response)
        case .userList(let response): message(response)
        case .userDelete(_, let response): message(response)
        case .userPassword(let response): message(response)
        case .userGrant(_, _, let response): message(response)
        case .userRevoke(_, _, let response): message(response)
        case .authStatus(let response): message(response)
        }
    }

    private mutating func message(_ message: some WireMessage) { json.message(message, style: .goStruct) }

    /// Removes the fields that the tool of an older release does not know.
    private func known(_ status: StatusResponse) -> StatusResponse {
        guard !conventions.showsStorage else { return status }
        var status = status
        (status.storageVersion, status.dbSizeQuota, status.downgradeInfo) = ("", 0, nil)
        return status
    }

    private func known(_ hash: HashKVResponse) -> HashKVResponse {
        guard !conventions.showsStorage else { return hash }
        var hash = hash
        hash.hashRevision = 0
        return hash
    }

    private mutating func array<Element>(_ elements: [Element], _ write: (inout JSONWriter, Element) -> Void) {
        // Go encodes a nil slice as null, not as [].
        if elements.isEmpty { return json.null() }
        json.beginArray()
        for element in elements { write(&json, element) }
        json.endArray()
    }

    /// Writes the header's fields inline with those of the response.
    private mutating func flat(_ header: ResponseHeader?, _ write: (inout JSONWriter) -> Void) {
        json.beginObject()
        if let header { json.headerMembers(header) }
        write(&json)
        json.endObject()
    }

    private mutating func write(_ lease: LeaseTimeToLiveResponse) {
        flat(lease.header) { json in
            json.name("id")
            json.number(lease.id)
            json.name("ttl")
            json.number(lease.ttl)
            json.name("granted-ttl")
            json.number(lease.grantedTTL)
            json.name("keys")
            if lease.keys.isEmpty { return json.null() }
            json.beginArray()
            for key in lease.keys { json.base64(key) }
            json.endArray()
        }
    }

    private mutating func write(_ list: LeaseLeasesResponse) {
        flat(list.header) { json in
            json.name("leases")
            json.beginArray()
            for lease in list.leases {
                json.beginObject()
                json.name("id")
                json.number(lease.id)
                json.endObject()
            }
            json.endArray()
        }
    }

    private mutating func write(_ watch: WatchResponse) {
        json.beginObject()
        json.name("Header")
        message(watch.header ?? ResponseHeader())
        json.name("Events")
        if watch.header == nil {
            // etcdctl prints null events for a watch that was never created.
            json.null()
        } else {
            json.beginArray()
            for event in watch.events { message(event) }
            json.endArray()
        }
        json.name("CompactRevision")
        json.number(watch.compactRevision)
        json.name("Canceled")
        json.bool(watch.canceled)
        json.name("Created")
        json.bool(watch.created)
        if conventions.showsCancelReason {
            json.name("CancelReason")
            json.string(watch.cancelReason)
        }
        json.endObject()
    }

    /// Writes member responses with hexadecimal IDs, as 3.7 does.
    private mutating func members(_ header: ResponseHeader?, _ members: [Member], added: Member? = nil) {
        let header = header ?? ResponseHeader()
        json.beginObject()
        json.name("header")
        json.beginObject()
        json.name("cluster_id")
        json.string(header.clusterId.hex)
        json.name("member_id")
        json.string(header.memberId.hex)
        if header.revision > 0 {
            json.name("revision")
            json.number(header.revision)
        }
        if header.raftTerm > 0 {
            json.name("raft_term")
            json.number(header.raftTerm)
        }
        json.endObject()
        if let added {
            json.name("member")
            json.hexMember(added)
        }
        json.name("members")
        json.beginArray()
        for member in members { json.hexMember(member) }
        json.endArray()
        json.endObject()
    }

    /// Writes a member list with hexadecimal IDs, as etcdctl does up to 3.6. It deliberately copies the spelling `clientURLS` of 3.5 and
    /// the omission of isLearner.
    private mutating func writeHex(_ list: MemberListResponse) {
        json.beginObject()
        json.name("header")
        let header = list.header ?? ResponseHeader()
        json.beginObject()
        json.name("cluster_id")
        json.string(header.clusterId.hex)
        json.name("member_id")
        json.string(header.memberId.hex)
        json.name("raft_term")
        json.number(header.raftTerm)
        json.endObject()
        json.name("members")
        let clientURLs = conventions.hexClientURLs
        array(list.members) { json, member in
            json.beginObject()
            json.name("ID")
            json.string(member.id.hex)
            json.name("name")
            json.string(member.name)
            json.name("peerURLs")
            json.strings(member.peerURLs)
            json.name(clientURLs)
            json.strings(member.clientURLs)
            json.endObject()
        }
        json.endObject()
    }
}

extension JSONWriter {
    fileprivate mutating func hexMember(_ member: Member) {
        beginObject()
        name("ID")
        string(member.id.hex)
        if !member.name.isEmpty {
            name("name")
            string(member.name)
        }
        for (field, urls) in [("peerURLs", member.peerURLs), ("clientURLs", member.clientURLs)] where !urls.isEmpty {
            name(field)
            strings(urls)
        }
        if member.isLearner {
            name("isLearner")
            bool(true)
        }
        endObject()
    }

    fileprivate mutating func strings(_ texts: [String]) {
        // Go encodes a nil slice as null, not as [].
        if texts.isEmpty { return null() }
        beginArray()
        for text in texts { string(text) }
        endArray()
    }

    fileprivate mutating func headerMembers(_ header: ResponseHeader) {
        for (field, value) in [("cluster_id", header.clusterId), ("member_id", header.memberId)] where value != 0 {
            name(field)
            number(value)
        }
        if header.revision != 0 {
            name("revision")
            number(header.revision)
        }
        if header.raftTerm != 0 {
            name("raft_term")
            number(header.raftTerm)
        }
    }

    fileprivate mutating func health(_ check: EndpointHealth) {
        beginObject()
        name("endpoint")
        string(check.endpoint)
        name("health")
        bool(check.isHealthy)
        name("took")
        string(check.took)
        if let error = check.error {
            name("error")
            string(error)
        }
        endObject()
    }

    fileprivate mutating func entry(_ endpoint: String, _ field: String, _ response: some WireMessage) {
        beginObject()
        name("Endpoint")
        string(endpoint)
        name(field)
        message(response, style: .goStruct)
        endObject()
    }
}
