// An I/O thread's cache of read permissions. Only the main thread validates tokens and users. A result is cached until users or roles
// change, and at most until the end of the current second: signed tokens expire on a whole second, and revalidation keeps simple tokens
// alive.

import Linux
import Primitives
import Replica
import StateMachine

final class ReadPermissionCache {
    /// Bounded, because unauthenticated clients can invent credentials. Callers that do not fit are served by the main thread.
    private static let countMax = 1_024
    private static let tokenBytesMax = 2 << 10

    /// The parts of a gRPC call that determine the caller's identity.
    private struct Credentials: Hashable, Sendable {
        var token: Bytes?
        var commonName: String?
        var isGateway: Bool
    }

    private struct CacheEpoch: Equatable, Sendable {
        var permissions: UInt64
        var second: Int64
    }

    private let member: MainThreadChannel
    private var validity = CacheEpoch(permissions: 0, second: 0)
    private var requested: Set<Credentials> = []
    private var readable: [Credentials: KeyIntervalSet] = [:]

    init(_ member: MainThreadChannel) { self.member = member }

    /// The keys that `caller` may read; nil if they are not cached or the caller is not a user. `permissions`: see
    /// `PublishedReadState.ReadConditions`.
    func keys(of caller: Caller, _ permissions: UInt64) -> KeyIntervalSet? {
        let now = CacheEpoch(permissions: permissions, second: Int64(Linux.Clock.wall() / 1_000_000_000))
        if now != validity { (validity, requested, readable) = (now, [], [:]) }
        let credentials = Credentials(token: caller.token, commonName: caller.commonName, isGateway: caller.isGateway)
        if let keys = readable[credentials] { return keys }
        if requested.count < Self.countMax, caller.token?.count ?? 0 <= Self.tokenBytesMax, requested.insert(credentials).inserted {
            fetch(credentials)
        }
        return nil
    }

    private func fetch(_ credentials: Credentials) {
        member.request { (member, response: @escaping ((CacheEpoch, KeyIntervalSet?)) -> Void) in
            var caller = Caller()
            (caller.token, caller.commonName, caller.isGateway) = (credentials.token, credentials.commonName, credentials.isGateway)
            member.setClock()
            // Errors are ignored here: the client's call was also forwarded to the main thread, which returns the error to it.
            let keys = (try? member.state.identify(caller)).flatMap { member.state.auth.readableKeys($0) }
            response((CacheEpoch(permissions: member.views.permissions, second: member.state.clock.unixTime), keys))
        } then: { [unowned self] response in
            if response.0 == validity { readable[credentials] = response.1 }
        }
    }
}
