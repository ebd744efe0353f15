// Changing and listing roles and their permissions.

import GRPC
import MVCC
import Primitives
import Protobuf

extension AuthStore {
    package func roleAdd(name: ByteString, into batch: inout StoreBatch) throws(GRPCStatus) {
        guard !name.isEmpty else { throw EtcdError.roleEmpty }
        let key = name.bytes
        guard roles[key] == nil else { throw EtcdError.roleAlreadyExist }
        storeRole(key, [], into: &batch)
        commitRevision(into: &batch)
    }

    /// Deletes a role and removes it from all users. The auth revision is incremented only once.
    package func roleDelete(name: ByteString, into batch: inout StoreBatch) throws(GRPCStatus) {
        let key = name.bytes
        if isEnabled && key == AuthStore.root { throw EtcdError.invalidAuthManagement }
        guard roles[key] != nil else { throw EtcdError.roleNotFound }
        removeRole(key, from: &batch)
        let holders = users.values.filter { $0.roles.contains(key) }
        for user in holders.sorted(by: { precedes($0.name, $1.name) }) {
            user.roles.removeAll { $0 == key }
            store(user, into: &batch)
        }
        commitRevision(into: &batch)
    }

    /// Grants a permission to a role. As in etcd, it replaces an existing one only if the first permission with the same key also has the
    /// same range end. Otherwise it is added, and the list stays sorted by key.
    package func roleGrantPermission(
        name: ByteString, permission: Permission?, into batch: inout StoreBatch
    ) throws(GRPCStatus) {
        guard let permission else { throw EtcdError.permissionNotGiven }
        if rules.checksGrantedRanges { try AuthStore.checkGrantedRange(permission) }
        let key = name.bytes
        guard var permissions = roles[key] else { throw EtcdError.roleNotFound }
        let at = permissions.firstIndex { $0.key.rawSpan.compare(permission.key.rawSpan) >= 0 } ?? permissions.endIndex
        if at < permissions.endIndex && permissions[at].key == permission.key
            && permissions[at].rangeEnd == permission.rangeEnd
        {
            permissions[at].permType = permission.permType
        } else {
            permissions.insertInEtcdOrder(permission)
        }
        storeRole(key, permissions, into: &batch)
        clearPermissionCache()
        commitRevision(into: &batch)
    }

    /// Throws if the permission has an empty key or an inverted range. The API also checks this before proposing a grant.
    package static func checkGrantedRange(_ permission: Permission) throws(GRPCStatus) {
        guard grantsSomething(permission) else { throw EtcdError.invalidAuthManagement }
    }

    /// False for a permission with an empty key or an inverted range. Old stores may contain those; they allow nothing, as in etcd 3.5.1.
    static func grantsSomething(_ permission: Permission) -> Bool {
        guard !permission.key.isEmpty else { return false }
        return permission.rangeEnd.isEmpty || permission.rangeEnd == [0] || precedes(permission.key, permission.rangeEnd)
    }

    package func roleRevokePermission(
        name: ByteString, key: Bytes, rangeEnd: Bytes, into batch: inout StoreBatch
    ) throws(GRPCStatus) {
        let role = name.bytes
        guard let permissions = roles[role] else { throw EtcdError.roleNotFound }
        let rest = permissions.filter { $0.key != key || $0.rangeEnd != rangeEnd }
        guard rest.count < permissions.count else { throw EtcdError.permissionNotGranted }
        storeRole(role, rest, into: &batch)
        clearPermissionCache()
        commitRevision(into: &batch)
    }

    /// The permissions of a role. The role root is shown with the permission for all keys.
    package func rolePermissions(name: ByteString) throws(GRPCStatus) -> [Permission] {
        let key = name.bytes
        guard let permissions = roles[key] else { throw EtcdError.roleNotFound }
        guard key == AuthStore.root else { return permissions }
        var everything = Permission()
        everything.permType = .readwrite
        everything.rangeEnd = [0]
        return [everything]
    }

    package func roleList() -> [ByteString] { AuthStore.sortedNames(roles.keys) }
}
