// Changing and listing users. The order of the checks is etcd's, because it decides which error a client sees.

import GRPC
import MVCC
import Primitives
import Protobuf

extension AuthStore {
    package func userAdd(
        name: ByteString, password: ByteString, hashedPassword: ByteString, noPassword: Bool, into batch: inout StoreBatch
    ) throws(GRPCStatus) {
        guard !name.isEmpty else { throw EtcdError.userEmpty }
        let key = name.bytes
        guard users[key] == nil else { throw EtcdError.userAlreadyExist }
        let hash = noPassword ? [] : try passwordHash(password, hashedPassword)
        store(UserRecord(name: key, passwordHash: hash, roles: [], noPassword: noPassword), into: &batch)
        commitRevision(into: &batch)
    }

    package func userDelete(name: ByteString, into batch: inout StoreBatch) throws(GRPCStatus) {
        let key = name.bytes
        if isEnabled && key == AuthStore.root { throw EtcdError.invalidAuthManagement }
        guard users[key] != nil else { throw EtcdError.userNotFound }
        removeUser(key, from: &batch)
        tokens.invalidate(user: key)
        commitRevision(into: &batch)
    }

    package func userChangePassword(
        name: ByteString, password: ByteString, hashedPassword: ByteString, into batch: inout StoreBatch
    ) throws(GRPCStatus) {
        let key = name.bytes
        guard let user = users[key] else { throw EtcdError.userNotFound }
        if !user.noPassword { user.passwordHash = try passwordHash(password, hashedPassword) }
        store(user, into: &batch)
        tokens.invalidate(user: key)
        commitRevision(into: &batch)
    }

    package func userGrantRole(user name: ByteString, role: ByteString, into batch: inout StoreBatch) throws(GRPCStatus) {
        guard let user = users[name.bytes] else { throw EtcdError.userNotFound }
        let roleKey = role.bytes
        guard roleKey == AuthStore.root || roles[roleKey] != nil else { throw EtcdError.roleNotFound }
        guard !user.roles.contains(roleKey) else { return }
        user.roles.append(roleKey)
        user.roles.sort(by: precedes)
        store(user, into: &batch)
        commitRevision(into: &batch)
    }

    package func userRevokeRole(user name: ByteString, role: ByteString, into batch: inout StoreBatch) throws(GRPCStatus) {
        let key = name.bytes
        let roleKey = role.bytes
        if isEnabled && key == AuthStore.root && roleKey == AuthStore.root { throw EtcdError.invalidAuthManagement }
        guard let user = users[key] else { throw EtcdError.userNotFound }
        guard user.roles.contains(roleKey) else { throw EtcdError.roleNotGranted }
        user.roles.removeAll { $0 == roleKey }
        store(user, into: &batch)
        commitRevision(into: &batch)
    }

    /// The names of a user's roles, sorted.
    package func userRoles(name: ByteString) throws(GRPCStatus) -> [ByteString] {
        guard let user = users[name.bytes] else { throw EtcdError.userNotFound }
        return user.roles.map { ByteString($0) }
    }

    package func userList() -> [ByteString] { AuthStore.sortedNames(users.keys) }

    /// Names in byte order.
    static func sortedNames(_ names: some Sequence<Bytes>) -> [ByteString] {
        names.sorted(by: precedes).map { ByteString($0) }
    }

    /// Returns the password hash to store. etcd 3.5 and later propose the hash, in base64. Older releases propose the plain password, which
    /// every member hashes with its own salt.
    private func passwordHash(_ password: ByteString, _ hashedPassword: ByteString) throws(GRPCStatus) -> Bytes {
        if !password.isEmpty && hashedPassword.isEmpty {
            // If a password cannot be hashed, nobody can log in as this user, on any member.
            return hasher.hash(password.bytes) ?? []
        }
        // etcd's decoder skips line breaks.
        guard let hash = Base64.decode(hashedPassword.bytes.filter { $0 != 0x0a && $0 != 0x0d }) else { throw EtcdError.noPasswordUser }
        return hash
    }
}
