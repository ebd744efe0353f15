// Makes calls of every method of the client port, with a valid token, a wrong one, or none.

import Primitives
import Protobuf
import TestSupport

struct FuzzCall {
    /// The request headers, HPACK-encoded without the dynamic table.
    var head: [UInt8]
    var messages: [[UInt8]]
    /// Whether the client sends nothing more.
    var ends: Bool
}

struct GRPCCallGenerator {
    private var maker: RandomMessageGenerator
    private let methods: [MethodDescriptor]
    private let rare: [MethodDescriptor]
    private let tokens: [String]

    /// These calls read or write everything, or wait.
    private static let rarePaths = ["/Snapshot", "/Defragment", "/Hash", "/HashKV", "/MoveLeader", "/MemberAdd", "/Authenticate"]
    /// With a valid token these calls would invalidate the tokens, and everything after them would be refused.
    private static let endsAuthentication = ["/AuthDisable", "/UserDelete", "/UserChangePassword", "/UserRevokeRole", "/RoleDelete"]

    static func all() -> [MethodDescriptor] {
        RPC.all.sorted { $0.path < $1.path }
    }

    init(seed: UInt64, _ tokens: [String], without: [String]) {
        maker = RandomMessageGenerator(seed: seed)
        self.tokens = tokens
        let all = GRPCCallGenerator.all().filter { method in !without.contains { method.path.hasSuffix($0) } }
        methods = all.filter { method in !GRPCCallGenerator.rarePaths.contains { method.path.hasSuffix($0) } }
        rare = all.filter { method in GRPCCallGenerator.rarePaths.contains { method.path.hasSuffix($0) } }
    }

    mutating func next() -> FuzzCall {
        if maker.random.chance(1, in: 400) { return disarm() }
        let all = maker.random.chance(1, in: 300) ? rare : methods
        let method = all[Int.random(in: 0..<all.count, using: &maker.random)]
        let count = method.clientStreams ? Int.random(in: 1...3, using: &maker.random) : 1
        let messages = (0..<count).map { _ in maker.any(method.request) }
        return FuzzCall(
            head: head(method.path, token: token(method.path)), messages: messages,
            ends: !method.clientStreams || maker.random.chance(1, in: 2))
    }

    private mutating func token(_ path: String) -> String? {
        let isHarmful = GRPCCallGenerator.endsAuthentication.contains { path.hasSuffix($0) }
        if tokens.isEmpty || isHarmful || maker.random.chance(1, in: 4) {
            return maker.random.chance(1, in: 3) ? "nobody.\(maker.random.next() >> 40)" : nil
        }
        return tokens[Int.random(in: 0..<tokens.count, using: &maker.random)]
    }

    /// Random alarms must be disarmed again, because an alarm makes the server reject nearly everything.
    private mutating func disarm() -> FuzzCall {
        let alarm = AlarmRequest(
            action: .deactivate, memberID: UInt64.random(in: 0...3, using: &maker.random),
            alarm: maker.random.chance(1, in: 2) ? .nospace : .corrupt)
        return FuzzCall(head: head(RPC.Maintenance.alarm.path, token: tokens.first), messages: [alarm.encoded()], ends: true)
    }

    private mutating func head(_ path: String, token: String?) -> [UInt8] {
        // :method POST, :scheme http, and then literals without indexing.
        var bytes: [UInt8] = [0x83, 0x86]
        func field(_ name: String, _ value: String) {
            bytes.append(0)
            for text in [name, value] {
                bytes.append(UInt8(min(text.utf8.count, 126)))
                bytes += text.utf8.prefix(126)
            }
        }
        field(":path", path)
        field(":authority", "covey")
        field("content-type", "application/grpc")
        field("te", "trailers")
        if let token { field("token", token) }
        if maker.random.chance(1, in: 20) { field("hasleader", "true") }
        if maker.random.chance(1, in: 4) { field("grpc-timeout", "\(Int.random(in: 1...200, using: &maker.random))m") }
        return bytes
    }
}
