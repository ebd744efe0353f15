// Reads a caller's credentials from the metadata of a call, and resolves them to a user.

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
        if let login = caller.login { return try auth.identify(login) }
        if let token = caller.token {
            guard let identity = auth.identify(token: token, clock: clock) else { throw EtcdError.invalidAuthToken }
            return identity
        }
        if let name = caller.commonName, !caller.isGateway, settings.certificatesNameUsers {
            return AuthIdentity(user: Bytes(name.utf8), authRevision: auth.revision)
        }
        return .anonymous
    }

    /// Throws unless the caller is an administrator.
    package func requireAdmin(_ caller: Caller) throws(GRPCStatus) -> AuthIdentity {
        let identity = try identify(caller)
        try auth.checkAdmin(identity)
        return identity
    }

    /// Returns the caller with a login instead of its token, for a call that may outlive the token.
    func loggingIn(_ caller: Caller) throws(GRPCStatus) -> Caller {
        guard auth.isEnabled, !caller.isInternal, caller.login == nil else { return caller }
        // This rejects a JWT with an outdated auth revision, which the login does not keep.
        let login = try auth.login(of: try identify(caller))
        var caller = caller
        if caller.token != nil { caller.login = login }
        return caller
    }
}

extension Caller {
    /// `metadata` returns the first value of a key.
    @inline(__always)
    package init(isTraced: Bool, metadata: (StaticString) -> Bytes?) {
        self.init()
        token = (metadata("token") ?? metadata("authorization")).map(Caller.withoutBearer)
        requiresLeader = metadata("hasleader") == Bytes("true".utf8)
        if isTraced { traceParent = metadata("traceparent") }
    }

    init(_ context: CallContext, isTraced: Bool = false) {
        if context.hasNoMetadata {
            self.init()
        } else {
            self.init(isTraced: isTraced, metadata: context.metadata)
            isGateway = context.metadata("grpcgateway-accept") != nil
        }
        if context.hasPeerName { commonName = context.peer.commonName }
        call = context.call
    }

    /// The gRPC metadata keys that this file and `ClientVersionCounter` read.
    package static let metadataRead = ["token", "authorization", "hasleader", "grpcgateway-accept", "client-api-version"]

    private static func withoutBearer(_ value: Bytes) -> Bytes {
        value.starts(with: Array("Bearer ".utf8)) ? Bytes(value.dropFirst(7)) : value
    }
}
