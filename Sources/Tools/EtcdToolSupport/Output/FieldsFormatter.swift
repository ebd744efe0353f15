// Prints one `"Name" : value` per line, which is easy to read and easy to process with awk.

import CLI
import Primitives
import Protobuf

struct FieldsFormatter {
    private var lines = OutputBuffer()
    private let conventions: ReleaseOutputConventions
    /// Whether ids are shown in hexadecimal.
    private let hex: Bool

    init(_ style: OutputStyle) {
        conventions = style.conventions
        hex = style.hex && style.conventions.hasHexFields
    }

    func render(_ reply: CommandOutput) throws(ToolError) -> Bytes {
        var text = self
        try text.write(reply)
        return text.lines.bytes
    }

    private mutating func write(_ reply: CommandOutput) throws(ToolError) {
        switch reply {
        case .put(let put): write(put)
        case .get(let range): write(range)
        case .delete(let deletion): write(deletion)
        case .transaction(let transaction): write(transaction)
        case .watch(let watch): write(watch)

        case .leaseGrant(let lease):
            header(lease.header)
            self.lease("ID", lease.id)
            field("TTL", lease.ttl)
        case .leaseRevoke(_, let response): header(response.header)
        case .leaseKeepAlive(let lease):
            header(lease.header)
            self.lease("ID", lease.id)
            field("TTL", lease.ttl)
        case .leaseTimeToLive(let lease, _):
            header(lease.header)
            self.lease("ID", lease.id)
            field("TTL", lease.ttl)
            field("GrantedTTL", lease.grantedTTL)
            for key in lease.keys { quoted("Key", key) }
        case .leaseList(let list):
            header(list.header)
            for lease in list.leases { self.lease("ID", lease.id) }

        case .memberList(let list): write(list)
        case .endpointHealth(let checks): for check in checks { write(check) }
        case .endpointStatus(let statuses): for status in statuses { write(status) }
        case .endpointHashKV(let hashes):
            for entry in hashes {
                header(entry.hash.header)
                quoted("Endpoint", entry.endpoint)
                field("Hash", entry.hash.hash)
                if conventions.showsStorage { field("HashRevision", entry.hash.hashRevision) }
                lines.line()
            }
        case .alarms(let alarms):
            header(alarms.header)
            for alarm in alarms.alarms {
                id("MemberID", alarm.memberID)
                lines.line("\"AlarmType\" : \(alarm.alarm.shown)")
                lines.line()
            }
        case .snapshotStatus(let status):
            field("Hash", status.hash)
            field("Revision", status.revision)
            field("Keys", status.totalKeys)
            field("Size", status.totalBytes)
            if conventions.showsStorage { lines.line("\"Version\" : \(status.version)") }

        case .roleAdd(_, let response): header(response.header)
        case .roleGet(_, let response): write(response)
        case .roleDelete(_, let response): header(response.header)
        case .roleList(let list):
            header(list.header)
            lines.line("\"Roles\" :" + list.roles.map { " " + GoStrconv.quote($0.bytes) }.joined())
        case .roleGrant(_, let response): header(response.header)
        case .roleRevoke(_, _, _, let response): header(response.header)

        case .userAdd(_, let response): header(response.header)
        case .userDelete(_, let response): header(response.header)
        case .userPassword(let response): header(response.header)
        case .userGrant(_, _, let response): header(response.header)
        case .userRevoke(_, _, let response): header(response.header)

        case .memberAdd, .memberRemove, .memberUpdate, .memberPromote, .moveLeader, .downgrade, .userGet, .userList,
            .authStatus:
            throw CommandOutput.unsupported(.fields)
        }
    }

    // MARK: Parts

    private mutating func field(_ name: String, _ value: some FixedWidthInteger) { lines.line("\"\(name)\" : \(value)") }
    private mutating func field(_ name: String, _ value: Bool) { lines.line("\"\(name)\" : \(value)") }
    private mutating func quoted(_ name: String, _ value: String) { lines.line("\"\(name)\" : \(GoStrconv.quote(value))") }
    private mutating func quoted(_ name: String, _ value: Bytes) { lines.line("\"\(name)\" : \(GoStrconv.quote(value))") }

    private mutating func id(_ name: String, _ value: UInt64) { lines.line("\"\(name)\" : \(hex ? value.hex : String(value))") }
    private mutating func lease(_ name: String, _ value: Int64) { lines.line("\"\(name)\" : \(hex ? value.fullHex : String(value))") }

    private mutating func header(_ header: ResponseHeader?) {
        let header = header ?? ResponseHeader()
        id("ClusterID", header.clusterId)
        id("MemberID", header.memberId)
        if !conventions.hasHexFields || header.revision > 0 { field("Revision", header.revision) }
        field("RaftTerm", header.raftTerm)
    }

    private mutating func pair(_ pair: KeyValue, _ prefix: String = "") {
        quoted("\(prefix)Key", pair.key)
        field("\(prefix)CreateRevision", pair.createRevision)
        field("\(prefix)ModRevision", pair.modRevision)
        field("\(prefix)Version", pair.version)
        quoted("\(prefix)Value", pair.value)
        lease("\(prefix)Lease", pair.lease)
    }

    // MARK: Responses

    private mutating func write(_ put: PutResponse) {
        header(put.header)
        if let previous = put.prevKv { pair(previous, "Prev") }
    }

    private mutating func write(_ range: RangeResponse) {
        header(range.header)
        for found in range.kvs { pair(found) }
        field("More", range.more)
        field("Count", range.count)
    }

    private mutating func write(_ deletion: DeleteRangeResponse) {
        header(deletion.header)
        field("Deleted", deletion.deleted)
        for previous in deletion.prevKvs { pair(previous, "Prev") }
    }

    private mutating func write(_ transaction: TxnResponse) {
        header(transaction.header)
        field("Succeeded", transaction.succeeded)
        for operation in transaction.responses {
            switch operation.response {
            case .responsePut(let put)?: write(put)
            case .responseRange(let range)?: write(range)
            case .responseDeleteRange(let deletion)?: write(deletion)
            case .responseTxn(let inner)?: write(inner)
            case nil: break
            }
        }
    }

    private mutating func write(_ watch: WatchResponse) {
        header(watch.header)
        for event in watch.events {
            lines.line("\"Type\" : \(event.type.shown)")
            if let previous = event.prevKv { pair(previous, "Prev") }
            pair(event.kv ?? KeyValue())
        }
    }

    private mutating func write(_ list: MemberListResponse) {
        header(list.header)
        for member in list.members {
            id("ID", member.id)
            quoted("Name", member.name)
            for url in member.peerURLs { quoted("PeerURL", url) }
            for url in member.clientURLs { quoted("ClientURL", url) }
            field("IsLearner", member.isLearner)
            lines.line()
        }
    }

    private mutating func write(_ check: EndpointHealth) {
        quoted("Endpoint", check.endpoint)
        field("Health", check.isHealthy)
        lines.line("\"Took\" : \(check.took)")
        lines.line("\"Error\" : \(check.error ?? "")")
        lines.line()
    }

    private mutating func write(_ entry: EndpointStatus) {
        let status = entry.status
        header(status.header)
        quoted("Version", status.version)
        if conventions.showsStorage { quoted("StorageVersion", status.storageVersion) }
        field("DBSize", status.dbSize)
        if conventions.showsStorage {
            field("DBSizeInUse", status.dbSizeInUse)
            field("DBSizeQuota", status.dbSizeQuota)
        }
        field("Leader", status.leader)
        field("IsLearner", status.isLearner)
        field("RaftIndex", status.raftIndex)
        field("RaftTerm", status.raftTerm)
        field("RaftAppliedIndex", status.raftAppliedIndex)
        lines.line("\"Errors\" : [\(status.errors.joined(separator: " "))]")
        quoted("Endpoint", entry.endpoint)
        if conventions.showsStorage {
            quoted("DowngradeTargetVersion", status.downgradeInfo?.targetVersion ?? "")
            field("DowngradeEnabled", status.downgradeInfo?.enabled ?? false)
        }
        lines.line()
    }

    private mutating func write(_ response: AuthRoleGetResponse) {
        header(response.header)
        for permission in response.perm {
            lines.line("\"PermType\" :  \(permission.permType.shown)")
            quoted("Key", permission.key)
            quoted("RangeEnd", permission.rangeEnd)
        }
    }
}

extension Permission.Kind {
    var shown: String { Permission.Kind.descriptor.name(of: rawValue) ?? String(rawValue) }
}
