// With --endpoints-auto-sync-interval, the proxy periodically refreshes its endpoints from the member list, so that it keeps working after
// its initial members are gone.

import CoveyClient
import GRPC
import Linux
import Primitives
import Protobuf
import Telemetry

final class EndpointSync {
    private static let timeoutSeconds = 5

    private let proxy: GRPCProxy
    private let interval: UInt64
    private let logger: Logger
    private var endpoints: [String]
    private let changed: ([String]) -> Void

    /// `interval` is in nanoseconds. Zero disables syncing, so that the proxy keeps using --endpoints.
    init(_ proxy: GRPCProxy, every interval: UInt64, from endpoints: [String], _ logger: Logger, changed: @escaping ([String]) -> Void) {
        self.proxy = proxy
        self.interval = interval
        self.endpoints = endpoints
        self.logger = logger
        self.changed = changed
    }

    func start() {
        guard interval > 0 else { return }
        proxy.pool.loop.schedule(after: interval) { [self] in refresh() }
    }

    private func refresh() {
        proxy.call(RPC.Cluster.memberList, MemberListRequest(linearizable: true), seconds: Self.timeoutSeconds) { [self] response in
            switch response {
            case .failure(let status): logger.warn("failed to fetch the member list", ["error": .text(status.message)])
            case .success(let bytes):
                // Keep the current endpoints if the response cannot be decoded.
                if let list = try? MemberListResponse(decoding: bytes) { follow(list.members) }
            }
            start()
        }
    }

    private func follow(_ members: [Protobuf.Member]) {
        let next = Self.endpoints(of: members, instead: endpoints)
        guard !next.isEmpty, Set(next) != Set(endpoints) else { return }
        logger.info(
            "the cluster's members have changed",
            ["endpoints": .text(next.joined(separator: ",")), "before": .text(endpoints.joined(separator: ","))])
        endpoints = next
        proxy.pool.setEndpoints(next)
        changed(next)
    }

    /// The client URLs of the members, except those that have not started yet and learners, which refuse most calls. An endpoint in `known`
    /// keeps its spelling, because a different spelling would open a new connection.
    static func endpoints(of members: [Protobuf.Member], instead known: [String]) -> [String] {
        members.filter { !$0.name.isEmpty && !$0.isLearner }.flatMap(\.clientURLs).map { url in
            known.first { $0 == url || url.hasSuffix("://" + $0) } ?? url
        }
    }
}
