// Serves MemberList. It returns this proxy's address or, with --resolver-prefix, the addresses of all proxies registered under the prefix.
// Each proxy attaches its entry to a lease, so that the entry of a stopped proxy expires:
//
//     PREFIX/ADDRESS     {"Op":0,"Addr":"ADDRESS","Metadata":"{\"name\":\"HOST\"}"}

import GRPC
import JSON
import Linux
import Primitives
import Protobuf
import Telemetry
import Transport

final class ProxyMemberList {
    private static let timeoutSeconds = 5

    private let proxy: GRPCProxy
    private let advertised: String
    private let name: String
    /// --namespace and --resolver-prefix with a trailing slash; empty if proxies do not register.
    private let directory: String
    private let ttl: Int64
    private let logger: Logger

    init(_ proxy: GRPCProxy, advertised: String, name: String, prefix: String, ttl: Int64, _ logger: Logger) {
        self.proxy = proxy
        self.advertised = advertised
        self.name = name
        directory = prefix.isEmpty ? "" : prefix + "/"
        self.ttl = ttl
        self.logger = logger
    }

    // MARK: MemberList

    func respond(_ call: ServerCall) {
        let alone = Protobuf.Member(name: name, clientURLs: [advertised])
        guard !directory.isEmpty else { return reply(call, [alone]) }
        let all = RangeRequest(key: Array(directory.utf8), rangeEnd: Array((directory.dropLast() + "0").utf8))
        proxy.call(RPC.KV.range, all, seconds: Self.timeoutSeconds) { [self] response in
            switch response {
            case .failure(let status): proxy.server.finish(call, status)
            case .success(let bytes):
                guard let range = try? RangeResponse(decoding: bytes) else {
                    return proxy.server.finish(call, GRPCStatus(.internal, "cannot decode the list of registered proxies"))
                }
                let members = range.kvs.compactMap { Self.member($0.value) }
                reply(call, members.isEmpty ? [alone] : members)
            }
        }
    }

    private func reply(_ call: ServerCall, _ members: [Protobuf.Member]) {
        proxy.server.reply(call, MemberListResponse(members: members).encoded())
    }

    private var registrationValue: String {
        let metadata = JSONValue.object([.init("name", .string(name))]).text()
        return JSONValue.object([.init("Op", .number(0)), .init("Addr", .string(advertised)), .init("Metadata", .string(metadata))]).text()
    }

    /// Decodes a registration. Returns nil if the value does not describe a proxy.
    static func member(_ line: [UInt8]) -> Protobuf.Member? {
        guard let value = try? JSONValue(parsing: line), let address = value["Addr"]?.string else { return nil }
        let metadata = value["Metadata"]?.string.flatMap { try? JSONValue(parsing: Array($0.utf8)) }
        return Protobuf.Member(name: metadata?["name"]?.string ?? "", clientURLs: [address])
    }

    // MARK: Registration

    func register() {
        guard !directory.isEmpty else { return }
        proxy.call(RPC.Lease.leaseGrant, LeaseGrantRequest(ttl: ttl), seconds: Self.timeoutSeconds) { [self] response in
            guard case .success(let bytes) = response, let lease = try? LeaseGrantResponse(decoding: bytes) else {
                return retryRegistration("failed to create a lease", response)
            }
            let put = PutRequest(key: Array((directory + advertised).utf8), value: Array(registrationValue.utf8), lease: lease.id)
            proxy.call(RPC.KV.put, put, seconds: Self.timeoutSeconds) { [self] response in
                guard case .success = response else { return retryRegistration("failed to register", response) }
                logger.info("registered proxy", ["address": .text(advertised), "prefix": .text(directory)])
                keepLeaseAlive(lease.id)
            }
        }
    }

    /// Renews the lease every third of its TTL.
    private func keepLeaseAlive(_ lease: Int64) {
        proxy.pool.loop.schedule(after: UInt64(max(ttl, 1)) * 333_000_000) { [self] in
            proxy.call(RPC.Lease.leaseKeepAlive, LeaseKeepAliveRequest(id: lease), seconds: Self.timeoutSeconds) { [self] response in
                // An expired lease and its entry are recreated. After any other failure the renewal is retried.
                if case .success(let bytes) = response, let kept = try? LeaseKeepAliveResponse(decoding: bytes), kept.ttl <= 0 {
                    return register()
                }
                keepLeaseAlive(lease)
            }
        }
    }

    private func retryRegistration(_ what: String, _ response: Result<[UInt8], GRPCStatus>) {
        if case .failure(let status) = response { logger.warn("\(what)", ["error": .text(status.message)]) }
        proxy.pool.loop.schedule(after: 1_000_000_000) { [self] in register() }
    }
}
