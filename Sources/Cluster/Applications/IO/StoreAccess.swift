// Reads and changes the roles and users of applications, through a member.

import AgentProtocol
import Crypto
import Linux
import Operations
import Primitives
import Protobuf
import Rules

struct StoreAccess {
    /// Each call goes through the Raft log, where concurrent ones share a sync.
    private static let concurrentCallsMax = 32

    let channel: GRPCChannel
    let deadline: ContinuousClock.Instant

    private func call<Request: WireMessage, Response: WireMessage>(
        _ method: MethodDescriptor, _ request: Request, _ type: Response.Type = AgentPB.Empty.self
    ) async throws(GRPCChannel.Failure) -> Response {
        try await channel.call(method, request, until: deadline)
    }

    func read() async throws(GRPCChannel.Failure) -> AgentPB.Access {
        func text(_ name: ByteString) -> String { String(decoding: name.bytes, as: UTF8.self) }
        var access = AgentPB.Access()
        for name in try await call(RPC.Auth.roleList, AuthRoleListRequest(), AuthRoleListResponse.self).roles
        where AgentPB.Access.isManaged(role: text(name)) {
            let permissions = try await call(RPC.Auth.roleGet, AuthRoleGetRequest(role: name), AuthRoleGetResponse.self).perm
            let grants = permissions.map { AgentPB.AccessGrant(key: $0.key, rangeEnd: $0.rangeEnd, kind: $0.permType.rawValue) }
            access.roles.append(.init(name: text(name), grants: grants))
        }
        let names = try await call(RPC.Auth.userList, AuthUserListRequest(), AuthUserListResponse.self).users
        for start in stride(from: 0, to: names.count, by: Self.concurrentCallsMax) {
            let batch = names[start...].prefix(Self.concurrentCallsMax)
            for (name, result) in zip(batch, await batch.concurrentMap { await roles(of: $0) }) {
                access.users.append(.init(name: text(name), roles: try result.get().map(text)))
            }
        }
        return access
    }

    private func roles(of user: ByteString) async -> Result<[ByteString], GRPCChannel.Failure> {
        do { return .success(try await call(RPC.Auth.userGet, AuthUserGetRequest(name: user), AuthUserGetResponse.self).roles) } catch {
            return .failure(error)
        }
    }

    func change(to wanted: AgentPB.Access) async throws(GRPCChannel.Failure) {
        for change in try await read().changes(to: wanted) { try await perform(change) }
    }

    private func perform(_ change: AgentPB.Access.Change) async throws(GRPCChannel.Failure) {
        switch change {
        case .addRole(let role): _ = try await call(RPC.Auth.roleAdd, AuthRoleAddRequest(name: ByteString(role)))
        case .grant(let role, let grant):
            let permission = Permission(permType: .init(rawValue: grant.kind), key: grant.key, rangeEnd: grant.rangeEnd)
            _ = try await call(RPC.Auth.roleGrantPermission, AuthRoleGrantPermissionRequest(name: ByteString(role), perm: permission))
        case .revoke(let role, let grant):
            let request = AuthRoleRevokePermissionRequest(role: ByteString(role), key: grant.key, rangeEnd: grant.rangeEnd)
            _ = try await call(RPC.Auth.roleRevokePermission, request)
        case .addUser(let user, let hasPassword):
            // Only a change of the password accepts a hash, so the first password is one that nobody knows.
            let password = ByteString(hasPassword ? Hexadecimal.encode(SecureRandom.bytes(16)) : "")
            let request = AuthUserAddRequest(name: ByteString(user), password: password, options: UserAddOptions(noPassword: !hasPassword))
            _ = try await call(RPC.Auth.userAdd, request)
        case .setPassword(let user, let hash):
            let request = AuthUserChangePasswordRequest(name: ByteString(user), hashedPassword: ByteString(Base64.encode(Array(hash.utf8))))
            _ = try await call(RPC.Auth.userChangePassword, request)
        case .grantRole(let role, let user):
            _ = try await call(RPC.Auth.userGrantRole, AuthUserGrantRoleRequest(user: ByteString(user), role: ByteString(role)))
        case .revokeRole(let role, let user):
            _ = try await call(RPC.Auth.userRevokeRole, AuthUserRevokeRoleRequest(name: ByteString(user), role: ByteString(role)))
        case .deleteUser(let user): _ = try await call(RPC.Auth.userDelete, AuthUserDeleteRequest(name: ByteString(user)))
        case .deleteRole(let role): _ = try await call(RPC.Auth.roleDelete, AuthRoleDeleteRequest(role: ByteString(role)))
        }
    }
}
