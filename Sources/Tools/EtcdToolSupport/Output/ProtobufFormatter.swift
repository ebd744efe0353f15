// The protobuf output format: the encoded response and nothing else. Like etcdctl, it prints only the header for leases.

import Primitives
import Protobuf

enum ProtobufFormatter {
    static func render(_ reply: CommandOutput) throws(ToolError) -> Bytes {
        switch reply {
        case .put(let response): return response.encoded()
        case .get(let response): return response.encoded()
        case .delete(let response): return response.encoded()
        case .transaction(let response): return response.encoded()
        case .watch(let watch):
            var response = WatchResponse()
            response.header = watch.header ?? ResponseHeader()
            response.created = watch.created
            response.canceled = watch.canceled
            response.compactRevision = watch.compactRevision
            response.events = watch.events
            return response.encoded()

        case .leaseGrant(let lease): return headerBytes(lease.header)
        case .leaseRevoke(_, let response): return response.encoded()
        case .leaseKeepAlive(let lease): return headerBytes(lease.header)
        case .leaseTimeToLive(let lease, _): return headerBytes(lease.header)
        case .leaseList(let list): return headerBytes(list.header)

        case .memberAdd(_, let response): return response.encoded()
        case .memberRemove(_, let response): return response.encoded()
        case .memberUpdate(_, let response): return response.encoded()
        case .memberPromote(_, let response): return response.encoded()
        case .memberList(let response): return response.encoded()
        case .moveLeader(_, _, let response): return response.encoded()
        case .alarms(let response): return response.encoded()
        case .downgrade(_, let response): return response.encoded()

        case .roleAdd(_, let response): return response.encoded()
        case .roleGet(_, let response): return response.encoded()
        case .roleDelete(_, let response): return response.encoded()
        case .roleList(let response): return response.encoded()
        case .roleGrant(_, let response): return response.encoded()
        case .roleRevoke(_, _, _, let response): return response.encoded()
        case .userAdd(_, let response): return response.encoded()
        case .userGet(_, let response): return response.encoded()
        case .userList(let response): return response.encoded()
        case .userDelete(_, let response): return response.encoded()
        case .userPassword(let response): return response.encoded()
        case .userGrant(_, _, let response): return response.encoded()
        case .userRevoke(_, _, let response): return response.encoded()
        case .authStatus(let response): return response.encoded()

        case .endpointHealth, .endpointStatus, .endpointHashKV, .snapshotStatus: throw CommandOutput.unsupported(.protobuf)
        }
    }

    private static func headerBytes(_ header: ResponseHeader?) -> Bytes { (header ?? ResponseHeader()).encoded() }
}
