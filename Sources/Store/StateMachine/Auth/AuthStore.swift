// Users, roles, permissions: who may do what (docs/spec/apply.md#users-and-permissions, docs/spec/requests.md#users).
//
// All of this is replicated: it changes only when a log entry is applied, with the same checks in the same order on every member,
// and each change raises the auth revision. A proposal carries the revision at which it was checked, and is refused when that is
// out of date. A request that was in progress therefore cannot use a permission that has been taken away. The revision must be equal
// on all members at every index; if one member refused a change that another accepted, their states would differ for good.
//
// Checks are cheap: a user's permissions are merged into two interval sets on first use, and kept until a change. One thread owns
// the store.

import GRPC
import MVCC
import Primitives
import Protobuf

package final class AuthStore {
    /// Auth behavior that differs between etcd releases. All members must use the same rules, or they would apply an entry differently.
    package struct CompatibilityRules: Sendable {
        /// Whether to refuse grants on an empty key or an inverted range (3.4.25, 3.5.8 and later).
        package var checksGrantedRanges = true
        /// Whether permissions are checked in nested transactions, and for a put's lease and prev_kv (etcd 3.4.44, 3.5.30, 3.6.11 and
        /// later).
        package var checksNestedTransactions = true

        package init() {}

        package static let current = CompatibilityRules()
        /// The rules of 3.4.23 and 3.5.1, for replaying their recorded logs. A server cannot tell patch releases from its log.
        package static let before3530: CompatibilityRules = {
            var rules = CompatibilityRules()
            rules.checksGrantedRanges = false
            rules.checksNestedTransactions = false
            return rules
        }()
    }

    package enum Access: Sendable { case read, write }

    final class UserRecord {
        let name: Bytes
        var passwordHash: Bytes
        /// The names of the roles, sorted.
        var roles: [Bytes]
        var noPassword: Bool
        var isDeleted = false
        /// A cache of the merged permissions of the user's roles. It is cleared by every change that may affect it.
        var permissions: (read: KeyIntervalSet, write: KeyIntervalSet)?

        init(name: Bytes, passwordHash: Bytes, roles: [Bytes], noPassword: Bool) {
            self.name = name
            self.passwordHash = passwordHash
            self.roles = roles
            self.noPassword = noPassword
        }

        var isRoot: Bool { roles.contains(AuthStore.root) }
    }

    /// The user of a call that may outlive its token. It ends when the user is deleted or changes the password.
    package final class Login {
        fileprivate let user: UserRecord
        /// A snapshot replaces all records. The salted hash then shows whether the user and the password are still the same.
        fileprivate let passwordHash: Bytes

        fileprivate init(_ user: UserRecord) {
            self.user = user
            passwordHash = user.passwordHash
        }
    }

    static let root = Bytes("root".utf8)
    private static let enabledKey = Bytes("authEnabled".utf8)
    private static let revisionKey = Bytes("authRevision".utf8)

    package let rules: CompatibilityRules
    package internal(set) var isEnabled = false
    package private(set) var revision: UInt64 = 1
    package var tokens: SimpleTokens
    /// See `ClusterVersion.ordersGrantsByEnd`.
    var ordersGrantsByEnd = false { didSet { if ordersGrantsByEnd != oldValue { clearPermissionCache() } } }

    /// Hashes the passwords in entries that contain them in clear text.
    let hasher: any PasswordHasher
    /// The signer for JWT tokens; nil if simple tokens are used.
    let signer: (any TokenSigner)?
    var users: [Bytes: UserRecord] = [:]
    var roles: [Bytes: [Permission]] = [:]
    /// The user of the last check. Many requests in a row have the same user, and this avoids a lookup.
    private var lastUser: UserRecord?

    package init(
        hasher: any PasswordHasher, signer: (any TokenSigner)? = nil, rules: CompatibilityRules = .current,
        tokens: SimpleTokens = SimpleTokens()
    ) {
        self.hasher = hasher
        self.signer = signer
        self.rules = rules
        self.tokens = tokens
    }

    // MARK: on and off

    package func enable(into batch: inout StoreBatch) throws(GRPCStatus) {
        guard !isEnabled else { return }
        guard let user = users[AuthStore.root] else { throw EtcdError.rootUserNotExist }
        guard user.isRoot else { throw EtcdError.rootRoleNotExist }
        isEnabled = true
        clearPermissionCache()
        batch.put(.auth, AuthStore.enabledKey, [1])
    }

    package func disable(into batch: inout StoreBatch) {
        guard isEnabled else { return }
        isEnabled = false
        tokens.removeAll()
        batch.put(.auth, AuthStore.enabledKey, [0])
        commitRevision(into: &batch)
    }

    // MARK: checks

    /// Throws unless `identity` may access these keys. Clients can observe the order of the checks
    /// (docs/spec/apply.md#users-and-permissions).
    package func check(
        _ identity: AuthIdentity, _ access: Access, key: RawSpan, rangeEnd: RawSpan
    ) throws(GRPCStatus) {
        guard let allowed = try restriction(identity, access) else { return }
        guard allowed.contains(key: key, rangeEnd: rangeEnd) else { throw EtcdError.permissionDenied }
    }

    package func check(_ identity: AuthIdentity, _ access: Access, key: Bytes, rangeEnd: Bytes = []) throws(GRPCStatus) {
        try check(identity, access, key: key.rawSpan, rangeEnd: rangeEnd.rawSpan)
    }

    /// The only keys that `identity` may access; nil for root, and while authentication is off.
    @inline(__always)
    package func restriction(_ identity: AuthIdentity, _ access: Access) throws(GRPCStatus) -> KeyIntervalSet? {
        guard isEnabled else { return nil }
        let user = try validUser(identity)
        guard !user.isRoot else { return nil }
        return access == .read ? permissions(of: user).read : permissions(of: user).write
    }

    /// The keys that `check` lets this identity read while authentication is on; nil if it is not a valid user.
    package func readableKeys(_ identity: AuthIdentity) -> KeyIntervalSet? {
        // The error is dropped here. The caller gets it from `check`.
        guard let user = try? validUser(identity) else { return nil }
        if user.isRoot { return KeyIntervalSet([KeyInterval(key: [0], rangeEnd: [0])]) }
        return permissions(of: user).read
    }

    package func allowsEverything(_ identity: AuthIdentity, _ access: Access) -> Bool {
        do throws(GRPCStatus) { try check(identity, access, key: [0], rangeEnd: [0]) } catch { return false }
        return true
    }

    /// Throws unless `identity` is an existing user. Its roles do not matter, so neither does an outdated auth revision.
    package func checkUser(_ identity: AuthIdentity) throws(GRPCStatus) {
        guard isEnabled, identity.authRevision == 0 || users[identity.user] == nil else { return }
        _ = try validUser(identity)
    }

    package func hasUserOrRole(_ name: ByteString) -> Bool { users[name.bytes] != nil || roles[name.bytes] != nil }

    /// Whether the user has the role that lets an API server compact without being root (ADR 55).
    package func isCompactor(_ identity: AuthIdentity) -> Bool {
        users[identity.user]?.roles.contains(Bytes("covey:compactor".utf8)) ?? false
    }

    package func isRoot(_ identity: AuthIdentity) -> Bool { users[identity.user]?.isRoot ?? false }

    /// Throws unless the user has the role root. Does not check the auth revision.
    package func checkAdmin(_ identity: AuthIdentity) throws(GRPCStatus) {
        guard isEnabled else { return }
        guard !identity.user.isEmpty else { throw EtcdError.userEmpty }
        guard let user = users[identity.user] else { throw EtcdError.userNotFound }
        guard user.isRoot else { throw EtcdError.permissionDenied }
    }

    /// Throws unless the caller has the root role, or is the user `name`.
    package func checkUserGet(_ identity: AuthIdentity, name: ByteString) throws(GRPCStatus) {
        guard isEnabled, identity.user.isEmpty || identity.user != name.bytes else { return }
        try checkAdmin(identity)
    }

    /// Throws unless the caller has the root role, or has `role`.
    package func checkRoleGet(_ identity: AuthIdentity, role: ByteString) throws(GRPCStatus) {
        guard isEnabled else { return }
        if let user = users[identity.user], user.roles.contains(role.bytes) { return }
        try checkAdmin(identity)
    }

    private func validUser(_ identity: AuthIdentity) throws(GRPCStatus) -> UserRecord {
        guard identity.authRevision != 0 else { throw EtcdError.userEmpty }
        guard identity.authRevision >= revision else { throw EtcdError.authOldRevision }
        if let lastUser, lastUser.name == identity.user { return lastUser }
        guard let user = users[identity.user] else { throw EtcdError.permissionDenied }
        lastUser = user
        return user
    }

    private func permissions(of user: UserRecord) -> (read: KeyIntervalSet, write: KeyIntervalSet) {
        if let known = user.permissions { return known }
        var read: [KeyInterval] = []
        var write: [KeyInterval] = []
        for role in user.roles {
            for permission in roles[role] ?? [] where AuthStore.grantsSomething(permission) {
                let interval = KeyInterval(key: permission.key, rangeEnd: permission.rangeEnd)
                if [.read, .readwrite].contains(permission.permType) { read.append(interval) }
                if [.write, .readwrite].contains(permission.permType) { write.append(interval) }
            }
        }
        let merged = (
            read: KeyIntervalSet(read, ordersByEnd: ordersGrantsByEnd), write: KeyIntervalSet(write, ordersByEnd: ordersGrantsByEnd)
        )
        user.permissions = merged
        return merged
    }

    // MARK: authenticating

    private static let dummyPasswordHash = Bytes("$2a$10$CwTycUXWue0Thq9StjUM0uJ8H7E7hV8uQ9vYlqm4nD1mZy7wqkM7S".utf8)

    /// The bcrypt hash to compare a password with. An unknown user gets a dummy hash, so that timing does not reveal which users exist.
    package func passwordHash(for name: ByteString) throws(GRPCStatus) -> Bytes {
        guard isEnabled else { throw EtcdError.authNotEnabled }
        guard let user = users[name.bytes] else { return AuthStore.dummyPasswordHash }
        guard !user.noPassword else { throw EtcdError.noPasswordUser }
        return user.passwordHash
    }

    /// Applies an Authenticate entry, whose password the proposer has checked, and returns the token. A simple token is registered on every
    /// member. A JWT is created only on the member whose client waits (`isAwaited`), because it needs no registration.
    package func authenticate(
        name: ByteString, tokenPrefix: String, index: LogIndex, isAwaited: Bool, clock: ApplyClock
    ) throws(GRPCStatus) -> String {
        guard isEnabled else { throw EtcdError.authNotEnabled }
        guard let user = users[name.bytes] else { throw EtcdError.authFailed }
        guard !user.noPassword else { throw EtcdError.noPasswordUser }
        guard let signer else {
            // A member that issues no simple tokens proposes no prefix. Anybody could guess the rest of such a token.
            guard !tokenPrefix.isEmpty else { throw EtcdError.authFailed }
            tokens.assign(Bytes("\(tokenPrefix).\(index)".utf8), to: user.name, now: clock.now)
            return "\(tokenPrefix).\(tokens.issuesPreviousIndex ? index - 1 : index)"
        }
        guard isAwaited else { return "" }
        return String(decoding: try signer.sign(user: user.name, authRevision: revision, unixTime: clock.unixTime), as: UTF8.self)
    }

    /// The identity for a token; nil if the token is unknown or expired. A simple token always has the current auth revision. An unknown
    /// simple token may become valid once its entry is applied (see `SimpleTokens.index`).
    package func identify(token: Bytes, clock: ApplyClock) -> AuthIdentity? {
        if let signer { return signer.verify(token, unixTime: clock.unixTime) }
        return tokens.user(of: token, now: clock.now).map { AuthIdentity(user: $0, authRevision: revision) }
    }

    package func login(of identity: AuthIdentity) throws(GRPCStatus) -> Login { Login(try validUser(identity)) }

    /// For what the server does on its own behalf. Nil if there is no user root, which authentication needs.
    package var rootLogin: Login? { users[AuthStore.root].map { Login($0) } }

    package func identify(_ login: Login) throws(GRPCStatus) -> AuthIdentity {
        guard !login.user.isDeleted, let user = users[login.user.name] else { throw EtcdError.permissionDenied }
        guard user.passwordHash == login.passwordHash else { throw EtcdError.invalidAuthToken }
        return AuthIdentity(user: user.name, authRevision: revision)
    }

    // MARK: persistence

    package func restore(_ view: any StoreView) throws(StoreLoadError) {
        users.removeAll()
        roles.removeAll()
        tokens.removeAll()
        lastUser = nil
        isEnabled = false
        revision = 1
        view.get(.auth, AuthStore.enabledKey.rawSpan) { value in
            if let value { isEnabled = value.byteCount == 1 && value[byte: 0] == 1 }
        }
        view.get(.auth, AuthStore.revisionKey.rawSpan) { value in
            if let value, let stored = bigEndianNumber(value) { revision = stored }
        }
        var failure: StoreLoadError?
        view.scan(.authUsers, from: [], to: nil) { _, value in
            guard let user = User(stored: value) else {
                failure = .badRecord(.authUsers, Bytes(value))
                return false
            }
            users[user.name] = UserRecord(
                name: user.name, passwordHash: user.password, roles: user.roles.map(\.bytes),
                noPassword: user.options?.noPassword ?? false)
            return true
        }
        view.scan(.authRoles, from: [], to: nil) { _, value in
            guard let role = try? Role(decoding: value) else {
                failure = .badRecord(.authRoles, Bytes(value))
                return false
            }
            roles[role.name] = role.keyPermission
            return true
        }
        if let failure { throw failure }
    }

    /// Writes the initial auth revision to a new store.
    package func initialise(into batch: inout StoreBatch) {
        batch.put(.auth, AuthStore.revisionKey, bigEndian(revision))
    }

    func store(_ user: UserRecord, into batch: inout StoreBatch) {
        users[user.name] = user
        user.permissions = nil
        var message = User()
        message.name = user.name
        message.password = user.passwordHash
        message.roles = user.roles.map { ByteString($0) }
        // Always write the options, even if empty: some etcd releases crash when changing the password of a user without them.
        var options = UserAddOptions()
        options.noPassword = user.noPassword
        message.options = options
        batch.put(.authUsers, user.name, message.encoded())
    }

    func removeUser(_ name: Bytes, from batch: inout StoreBatch) {
        users.removeValue(forKey: name)?.isDeleted = true
        lastUser = nil
        batch.delete(.authUsers, name)
    }

    func storeRole(_ name: Bytes, _ permissions: [Permission], into batch: inout StoreBatch) {
        roles[name] = permissions
        var message = Role()
        message.name = name
        message.keyPermission = permissions
        batch.put(.authRoles, name, message.encoded())
    }

    func removeRole(_ name: Bytes, from batch: inout StoreBatch) {
        roles.removeValue(forKey: name)
        batch.delete(.authRoles, name)
    }

    func clearPermissionCache() {
        for user in users.values { user.permissions = nil }
    }

    func commitRevision(into batch: inout StoreBatch) {
        revision += 1
        batch.put(.auth, AuthStore.revisionKey, bigEndian(revision))
    }
}

extension User {
    /// etcd stores a user's options with whatever unknown fields the client has sent.
    init?(stored record: RawSpan) {
        guard let user = (try? User(decoding: record)) ?? (try? User(decoding: User.withoutUnknownFields(record))) else { return nil }
        self = user
    }
}
