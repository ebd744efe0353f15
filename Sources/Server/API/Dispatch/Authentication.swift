// Reads a caller's credentials from a gRPC call, and resolves them to a user.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

extension StateMachine {
    /// The identity of the caller. Throws when the credentials are unknown.
    package func identify(_ caller: Caller) throws(GRPCStatus) -> AuthIdentity {
        guard auth.isEnabled, !caller.isInternal else { return .anonymous }
        if let user = caller.user { return AuthIdentity(user: user, authRevision: auth.revision) }
        if let token = caller.token {
            guard let identity = auth.identify(token: token, clock: clock) else { throw EtcdError.invalidAuthToken }
            return identity
        }
        if let name = caller.commonName, !caller.isGateway {
            return AuthIdentity(user: Bytes(name.utf8), authRevision: auth.revision)
        }
        return .anonymous
    }

    /// Throws unless the caller is an administrator.
    func requireAdmin(_ caller: Caller) throws(GRPCStatus) -> AuthIdentity {
        let identity = try identify(caller)
        try auth.checkAdmin(identity)
        return identity
    }

    /// Returns the caller with its user name resolved, for a call that may outlive the caller's token.
    func resolvingUser(_ caller: Caller) throws(GRPCStatus) -> Caller {
        let identity = try identify(caller)
        guard auth.isEnabled, !caller.isInternal else { return caller }
        // Reject a JWT with an outdated auth revision now, because from here on only the user name is kept.
        try auth.checkUser(identity)
        var caller = caller
        caller.user = identity.user
        return caller
    }
}

extension Caller {
    init(_ context: CallContext) {
        self.init()
        commonName = context.peer.commonName
        if context.hasNoMetadata { return }
        token = (context.metadata("token") ?? context.metadata("authorization")).map(Caller.withoutBearer)
        requiresLeader = context.metadata("hasleader") == Bytes("true".utf8)
        isGateway = context.metadata("grpcgateway-accept") != nil
    }

    /// The gRPC metadata keys that this file and `ClientVersionCounter` read.
    package static let metadataRead = ["token", "authorization", "hasleader", "grpcgateway-accept", "client-api-version"]

    package static func withoutBearer(_ value: Bytes) -> Bytes {
        value.starts(with: Array("Bearer ".utf8)) ? Bytes(value.dropFirst(7)) : value
    }
}
