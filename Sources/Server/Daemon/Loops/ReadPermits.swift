// What a further loop knows about who may read what. Only the member judges tokens and users; the loop remembers its word until users
// or roles change, and for the rest of that second at most. Signed tokens expire on a full second, and asking again keeps simple
// ones alive.

import Linux
import Primitives
import StateMachine

final class ReadPermits {
    /// Strangers can make up credentials. Who finds no room is answered by the member.
    private static let countMax = 1_024
    private static let tokenBytesMax = 2 << 10

    /// All that `ClientAPI.identify` looks at in a call over gRPC.
    private struct Credentials: Hashable, Sendable {
        var token: Bytes?
        var commonName: String?
        var isGateway: Bool
    }

    private struct Validity: Equatable, Sendable {
        var permissions: UInt64
        var second: Int64
    }

    private let member: MemberLine
    private var validity = Validity(permissions: 0, second: 0)
    private var asked: Set<Credentials> = []
    private var readable: [Credentials: KeyIntervalSet] = [:]

    init(_ member: MemberLine) { self.member = member }

    /// Nil when that is not known, or the caller is no user. `permissions`: see `ShownState.Facts`.
    func keys(of caller: Caller, _ permissions: UInt64) -> KeyIntervalSet? {
        let now = Validity(permissions: permissions, second: Int64(Linux.Clock.wall() / 1_000_000_000))
        if now != validity { (validity, asked, readable) = (now, [], [:]) }
        let credentials = Credentials(token: caller.token, commonName: caller.commonName, isGateway: caller.isGateway)
        if let keys = readable[credentials] { return keys }
        if asked.count < Self.countMax, caller.token?.count ?? 0 <= Self.tokenBytesMax, asked.insert(credentials).inserted {
            ask(credentials)
        }
        return nil
    }

    private func ask(_ credentials: Credentials) {
        member.ask { (api, answer: @escaping ((Validity, KeyIntervalSet?)) -> Void) in
            var caller = Caller()
            (caller.token, caller.commonName, caller.isGateway) = (credentials.token, credentials.commonName, credentials.isGateway)
            api.member.setClock()
            // The call itself goes to the member as well, and is told the reason.
            let keys = (try? api.identify(caller)).flatMap { api.state.auth.readableKeys($0) }
            answer((Validity(permissions: api.member.windows.permissions, second: api.state.clock.unixTime), keys))
        } then: { [unowned self] answer in
            if answer.0 == validity { readable[credentials] = answer.1 }
        }
    }
}
