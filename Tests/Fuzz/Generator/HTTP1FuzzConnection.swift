// Pipelined HTTP/1.1 requests to the JSON gateway and the peer port. Responses are counted by their status lines. A connection whose
// response does not finish is reopened.

import JSON
import Primitives
import Protobuf
import Raft
import RaftWire
import TestSupport

protocol HTTPRequestGenerator {
    mutating func next() -> [UInt8]
}

final class HTTP1FuzzConnection: FuzzConnection {
    private static let openMax: UInt64 = 16
    private static let timeout: UInt64 = 50_000_000

    let address: FuzzAddress
    private var maker: any HTTPRequestGenerator
    private var pipe = BufferedSocket()
    private var open: UInt64 = 0
    private var lastResponseAt: UInt64 = 0
    private(set) var sent: UInt64 = 0
    private(set) var responded: UInt64 = 0
    private(set) var succeeded: UInt64 = 0

    init(_ address: FuzzAddress, _ maker: any HTTPRequestGenerator) {
        self.address = address
        self.maker = maker
    }

    var descriptor: Int32 { pipe.descriptor }
    var isConnected: Bool { pipe.descriptor >= 0 }
    var wantsToWrite: Bool { !pipe.output.isEmpty }

    func connect() -> Bool {
        (open, lastResponseAt) = (0, 0)
        return pipe.connect(address)
    }

    func fill(now: UInt64) {
        if lastResponseAt == 0 { lastResponseAt = now }
        // The request waits, as a watch does, or the server expects a longer body than was sent.
        if open > 0, now &- lastResponseAt > HTTP1FuzzConnection.timeout { return pipe.close() }
        guard open == 0 else { return }
        while open < HTTP1FuzzConnection.openMax {
            pipe.output += maker.next()
            open += 1
            sent += 1
        }
    }

    func work(now: UInt64) {
        let shouldContinue = pipe.work()
        let mark = Array("HTTP/1.1 ".utf8)
        var at = 0
        while let place = pipe.input[at...].firstIndex(of: mark[0]), place + 12 <= pipe.input.count {
            at = place + 1
            guard pipe.input[place..<place + mark.count].elementsEqual(mark) else { continue }
            lastResponseAt = now
            responded += 1
            if pipe.input[place + mark.count] == 0x32 { succeeded += 1 }
            if open > 0 { open -= 1 }
        }
        // Keep the tail, because it may be the start of the next status line.
        pipe.input.removeSubrange(..<max(min(at, pipe.input.count), pipe.input.count - 12))
        if !shouldContinue { pipe.close() }
    }
}

/// Requests as text, sometimes with a wrong length.
struct RawHTTPRequest {
    static func make(
        _ method: String, _ path: String, _ body: [UInt8], _ headers: [(String, String)], _ random: inout SeededRandom
    ) -> [UInt8] {
        let length = random.chance(1, in: 200) ? body.count + 1 : body.count
        var text = "\(method) \(path) HTTP/1.1\r\nHost: covey\r\nContent-Length: \(length)\r\n"
        for (name, value) in headers { text += "\(name): \(value)\r\n" }
        return Array((text + "\r\n").utf8) + body
    }
}

struct GatewayRequestGenerator: HTTPRequestGenerator {
    private var maker: RandomMessageGenerator
    private let tokens: [String]
    private static let paths: [(String, MessageDescriptor)] = [
        ("kv/range", RangeRequest.descriptor), ("kv/put", PutRequest.descriptor), ("kv/deleterange", DeleteRangeRequest.descriptor),
        ("kv/txn", TxnRequest.descriptor), ("kv/compaction", CompactionRequest.descriptor), ("watch", WatchRequest.descriptor),
        ("lease/grant", LeaseGrantRequest.descriptor), ("lease/keepalive", LeaseKeepAliveRequest.descriptor),
        ("lease/revoke", LeaseRevokeRequest.descriptor), ("lease/timetolive", LeaseTimeToLiveRequest.descriptor),
        ("lease/leases", LeaseLeasesRequest.descriptor), ("cluster/member/list", MemberListRequest.descriptor),
        ("cluster/member/update", MemberUpdateRequest.descriptor), ("cluster/member/remove", MemberRemoveRequest.descriptor),
        ("maintenance/status", StatusRequest.descriptor), ("maintenance/alarm", AlarmRequest.descriptor),
        ("maintenance/downgrade", DowngradeRequest.descriptor), ("auth/status", AuthStatusRequest.descriptor),
        ("auth/user/add", AuthUserAddRequest.descriptor), ("auth/user/get", AuthUserGetRequest.descriptor),
        ("auth/user/grant", AuthUserGrantRoleRequest.descriptor), ("auth/role/add", AuthRoleAddRequest.descriptor),
        ("auth/role/get", AuthRoleGetRequest.descriptor), ("auth/role/grant", AuthRoleGrantPermissionRequest.descriptor),
        ("auth/role/revoke", AuthRoleRevokePermissionRequest.descriptor), ("election/leader", LeaderRequest.descriptor),
        ("election/campaign", CampaignRequest.descriptor), ("election/proclaim", ProclaimRequest.descriptor),
        ("lock/lock", LockRequest.descriptor), ("lock/unlock", UnlockRequest.descriptor),
    ]

    init(seed: UInt64, _ tokens: [String]) {
        maker = RandomMessageGenerator(seed: seed)
        self.tokens = tokens
    }

    mutating func next() -> [UInt8] {
        let (path, descriptor) = GatewayRequestGenerator.paths[
            Int.random(in: 0..<GatewayRequestGenerator.paths.count, using: &maker.random)]
        var writer = JSONWriter()
        let message = maker.validMessage(descriptor)
        do { try writer.message(message.rawSpan, as: descriptor) } catch { writer = JSONWriter() }
        let body = maker.random.chance(1, in: 5) ? maker.corrupted(writer.bytes) : writer.bytes
        var headers: [(String, String)] = [("Grpc-Timeout", "50m")]
        if let token = tokens.randomElement(using: &maker.random), maker.random.chance(3, in: 4) {
            headers.append(("Authorization", token))
        }
        return RawHTTPRequest.make("POST", "/v3/" + path, body, headers, &maker.random)
    }
}

/// Generates what an unauthenticated client might send to the peer port, including proposals like those that members forward. Raft vote and
/// append messages are omitted, because anyone who can send those is indistinguishable from a member.
struct PeerRequestGenerator: HTTPRequestGenerator {
    private var maker: RandomMessageGenerator
    private let cluster: UInt64
    private let ids: [UInt64]

    init(seed: UInt64, cluster: UInt64, ids: [UInt64]) {
        maker = RandomMessageGenerator(seed: seed)
        self.cluster = cluster
        self.ids = ids
    }

    mutating func next() -> [UInt8] {
        var headers = [
            ("X-Etcd-Cluster-Id", String(cluster, radix: 16)), ("X-Server-Version", "3.5.0"), ("X-Min-Cluster-Version", "3.0.0"),
        ]
        if maker.random.chance(1, in: 10) { headers[0].1 = "17" }
        switch Int.random(in: 0..<10, using: &maker.random) {
        case 0: return RawHTTPRequest.make("GET", "/members", [], headers, &maker.random)
        case 1:
            return RawHTTPRequest.make(
                "GET", "/members/hashkv", Array("{\"revision\":\(maker.random.next() >> 58)}".utf8), headers, &maker.random)
        case 2: return RawHTTPRequest.make("POST", "/leases", maker.any(LeaseKeepAliveRequest.descriptor), headers, &maker.random)
        case 3:
            return RawHTTPRequest.make(
                "POST", "/leases/internal", maker.any(LeasePB.LeaseInternalRequest.descriptor), headers, &maker.random)
        case 4: return RawHTTPRequest.make("POST", "/members/promote/\(maker.random.next() >> 60)", [], headers, &maker.random)
        case 5: return RawHTTPRequest.make("POST", "/raft", maker.noise(), headers, &maker.random)
        case 6:
            return RawHTTPRequest.make("GET", "/raft/stream/message/\(String(maker.random.next(), radix: 16))", [], headers, &maker.random)
        default: return RawHTTPRequest.make("POST", "/raft", proposal(), headers, &maker.random)
        }
    }

    private mutating func proposal() -> [UInt8] {
        guard ids.count > 1 else { return maker.noise() }
        var message = Message(.propose, to: MemberID(ids[1]), from: MemberID(ids[0]))
        let data = maker.any(maker.random.chance(1, in: 8) ? RaftPB.ConfChange.descriptor : InternalRaftRequest.descriptor)
        message.entries = [Entry(kind: maker.random.chance(1, in: 8) ? .confChange : .normal, data: data)]
        var bytes: [UInt8] = []
        RaftMessageCodec.append(message, to: &bytes)
        return bytes
    }
}
