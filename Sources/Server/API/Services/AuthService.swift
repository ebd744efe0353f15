// Users, roles, and logging in. bcrypt takes tens of milliseconds by design, so passwords are hashed and compared on a thread of
// their own (`PasswordQueue`).

import Compatibility
import Crypto
import GRPC
import Linux
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

final class AuthService {
    private let member: Replica
    private let hasher: any PasswordHasher
    private let passwords: PasswordQueue

    init(member: Replica, server: HTTPServer, hasher: any PasswordHasher) {
        self.member = member
        self.hasher = hasher
        passwords = PasswordQueue(member, server)
    }

    private var state: StateMachine { member.state }

    func register(in methods: MethodTable) {
        let service = "/etcdserverpb.Auth/"
        addReplicated(service + "AuthEnable", AuthEnableRequest.self, in: methods)
        addReplicated(service + "AuthDisable", AuthDisableRequest.self, in: methods)
        addReplicated(service + "UserDelete", AuthUserDeleteRequest.self, in: methods)
        addReplicated(service + "UserGrantRole", AuthUserGrantRoleRequest.self, in: methods)
        addReplicated(service + "UserRevokeRole", AuthUserRevokeRoleRequest.self, in: methods)
        addReplicated(service + "UserList", AuthUserListRequest.self, in: methods)
        methods.add(service + "RoleAdd", for: .administrator, AuthRoleAddRequest.self) {
            [unowned self] (identity, request, reply) throws(GRPCStatus) in
            try RequestChecks.name(request.name)
            member.proposals.add(request, identity: identity, reply)
        }
        addReplicated(service + "RoleDelete", AuthRoleDeleteRequest.self, in: methods)
        addReplicated(service + "RoleRevokePermission", AuthRoleRevokePermissionRequest.self, in: methods)
        addReplicated(service + "RoleList", AuthRoleListRequest.self, in: methods)
        // Any user may read their own record. The permission is checked when the entry is applied.
        methods.add(service + "UserGet", for: .user, AuthUserGetRequest.self) {
            [unowned self] (identity, request, reply) throws(GRPCStatus) in
            member.proposals.add(request, identity: identity, reply)
        }
        methods.add(service + "RoleGet", for: .user, AuthRoleGetRequest.self) {
            [unowned self] (identity, request, reply) throws(GRPCStatus) in
            member.proposals.add(request, identity: identity, reply)
        }
        methods.add(service + "AuthStatus", for: .anyone, AuthStatusRequest.self, freshness: .linearizable) {
            [unowned self] (_, _, reply) throws(GRPCStatus) in
            member.respond(
                reply,
                with: AuthStatusResponse(header: state.responseHeader, enabled: state.auth.isEnabled, authRevision: state.auth.revision))
        }
        methods.add(service + "RoleGrantPermission", for: .administrator, AuthRoleGrantPermissionRequest.self) {
            [unowned self] (identity, request, reply) throws(GRPCStatus) in
            try RequestChecks.roleGrantPermission(request)
            member.proposals.add(request, identity: identity, reply)
        }
        addPasswordChanges(service, in: methods)
        methods.add(service + "Authenticate", AuthenticateRequest.self) {
            [unowned self] (caller, request, reply) throws(GRPCStatus) in
            // Catch up first, because the user may just have been added, or authentication enabled, through another member.
            member.reads.linearizable { [unowned self] failure in
                if let failure { return member.respond(reply, .failure(failure)) }
                guard state.auth.isEnabled else { return member.respond(reply, .failure(EtcdError.authNotEnabled)) }
                authenticate(request, caller, reply)
            }
        }
    }

    /// Registers an administrator's request that only has to be replicated.
    private func addReplicated<Request: ProposableRequest>(_ method: String, _ type: Request.Type, in methods: MethodTable) {
        methods.add(method, for: .administrator, type) { [unowned self] (identity, request, reply) throws(GRPCStatus) in
            member.proposals.add(request, identity: identity, reply)
        }
    }

    private func addPasswordChanges(_ service: String, in methods: MethodTable) {
        methods.add(service + "UserAdd", AuthUserAddRequest.self) {
            [unowned self] (caller, request, reply) throws(GRPCStatus) in
            let identity = try state.requireAdmin(caller)
            try RequestChecks.name(request.name)
            var request = request
            if request.options?.noPassword == true || request.name.isEmpty {
                request.password = ""
                return member.proposals.add(request, identity: identity, reply)
            }
            try RequestChecks.password(request.password)
            guard membersAcceptHashedPasswords else { return member.proposals.add(request, identity: identity, reply) }
            withHash(of: request.password, caller, reply) { [unowned self] hashed in
                request.hashedPassword = hashed
                request.password = ""
                member.proposals.add(request, identity: identity, reply)
            }
        }
        methods.add(service + "UserChangePassword", AuthUserChangePasswordRequest.self) {
            [unowned self] (caller, request, reply) throws(GRPCStatus) in
            let identity = try state.requireAdmin(caller)
            var request = request
            // An empty password is never hashed. As in etcd, the user gets the request's hash, and an empty one matches no login.
            guard !request.password.isEmpty else { return member.proposals.add(request, identity: identity, reply) }
            try RequestChecks.password(request.password)
            guard membersAcceptHashedPasswords else { return member.proposals.add(request, identity: identity, reply) }
            withHash(of: request.password, caller, reply) { [unowned self] hashed in
                request.hashedPassword = hashed
                request.password = ""
                member.proposals.add(request, identity: identity, reply)
            }
        }
    }

    private func withHash(of password: ByteString, _ caller: Caller, _ reply: Reply, _ done: @escaping (ByteString) -> Void) {
        let hasher = hasher
        passwords.run(caller, reply, { hasher.hash(password.bytes) }) { [unowned self] (hash: Bytes?) in
            guard let hash else { return member.respond(reply, .failure(EtcdError.passwordTooLong)) }
            done(ByteString(Base64.encode(hash)))
        }
    }

    /// Whether proposals may carry hashed passwords. A 3.4 member ignores the hash and hashes the plaintext password when it applies the
    /// entry, so the user could not log in on that member.
    private var membersAcceptHashedPasswords: Bool { state.membership.version?.supportsV3MembershipRequests ?? true }

    private func authenticate(_ request: AuthenticateRequest, _ caller: Caller, _ reply: Reply) {
        let hash: Bytes
        do throws(GRPCStatus) { hash = try state.auth.passwordHash(for: request.name) } catch {
            return member.respond(reply, .failure(error))
        }
        let password = request.password.bytes
        let hasher = hasher
        passwords.run(caller, reply, { hasher.matches(password, hash: hash) }) { [unowned self] (matches: Bool) in
            guard matches else { return member.respond(reply, .failure(EtcdError.authFailed)) }
            var random = SystemRandomNumberGenerator()
            let prefix = SimpleTokens.makePrefix(using: &random)
            let etcdPeers = member.transport?.etcdPeerVersions ?? []
            state.auth.tokens.issuesPreviousIndex = etcdPeers.contains { $0 >= .firstWithPreviousIndexTokens }
            let applied = Reply.body { [unowned self] result in
                // A change of the password may have preceded the login in the log. Nobody must learn the token then.
                guard case .success = result, (try? state.auth.passwordHash(for: request.name)) != hash else {
                    return member.respond(reply, result)
                }
                member.loop.schedule(after: 0) { [weak self] in self?.authenticate(request, caller, reply) }
            }
            member.proposals.add(InternalAuthenticateRequest(name: request.name, simpleToken: prefix), applied)
        }
    }
}
