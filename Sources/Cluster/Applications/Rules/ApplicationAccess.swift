// The roles and users that applications need in the store, and the calls that take a store there (ADR 55).

import AgentProtocol
import Inventory
import Primitives

extension AgentPB.Access {
    /// Followed by the application's name. No other roles are changed or deleted.
    package static let rolePrefix = "covey:app:"
    /// Covey's server lets this role compact.
    package static let compactorRole = "covey:compactor"
    private static let rootRole = "root"
    /// The API servers agree on compactions through this key.
    private static let compactionKey = "compact_rev_key"

    package enum Change: Sendable, Equatable {
        case addRole(String)
        case grant(role: String, AgentPB.AccessGrant)
        case revoke(role: String, AgentPB.AccessGrant)
        case addUser(String, hasPassword: Bool)
        case setPassword(user: String, hash: String)
        case grantRole(String, user: String)
        case revokeRole(String, user: String)
        case deleteUser(String)
        case deleteRole(String)

        /// Whether an open watch can lose its permission. A grant can take away only the right to write.
        package var reducesAccess: Bool {
            switch self {
            case .addRole, .grant, .addUser, .setPassword, .grantRole: false
            case .revoke, .deleteUser: true
            case .revokeRole(let role, _), .deleteRole(let role): role != AgentPB.Access.compactorRole
            }
        }
    }

    /// What the applications of this inventory need, with these credentials.
    package init(of inventory: Inventory, _ credentials: [AgentPB.IssuedCertificate]) {
        self.init()
        for application in inventory.applications {
            let role = Self.rolePrefix + application.name
            var grants = application.grants
            var own = [role]
            if application.kind == .kubernetes {
                grants.append(.init(key: Array(Self.compactionKey.utf8), kind: AgentPB.AccessGrant.readWrite))
                own.append(inventory.engine == .covey ? Self.compactorRole : Self.rootRole)
            }
            roles.append(.init(name: role, grants: grants))
            if !application.kind.usesPassword { users.append(.init(name: application.name, roles: own)) }
            for credential in credentials where credential.application == application.name && !credential.passwordHash.isEmpty {
                let user = AgentPB.AccessUser(name: credential.user, roles: own, passwordHash: credential.passwordHash)
                if !users.contains(user) { users.append(user) }
            }
        }
        if users.contains(where: { $0.roles.contains(Self.compactorRole) }) { roles.append(.init(name: Self.compactorRole)) }
    }

    /// What they need once `target` is in effect.
    package init(of record: ClusterRecord, under target: Inventory) {
        let ended = AgentPB.IssuedCertificate.ended(in: record, by: target)
        self.init(of: target, record.credentials.filter { !ended.contains($0) })
    }

    package static func isManaged(role: String) -> Bool { role.hasPrefix(rolePrefix) || role == compactorRole }

    /// The role that a user of this name has if it belongs to an application.
    package static func role(ofUser name: String) -> String { rolePrefix + name.prefix { $0 != "." } }

    /// In an order that may be interrupted anywhere: a user gets its roles last, and a role outlives its users.
    package func changes(to wanted: Self) -> [Change] {
        var changes: [Change] = []
        for role in wanted.roles {
            let present = roles.first { $0.name == role.name }
            if present == nil { changes.append(.addRole(role.name)) }
            let grants = present?.grants ?? []
            changes += role.grants.filter { !grants.contains($0) }.map { .grant(role: role.name, $0) }
            changes += grants.filter { old in !role.grants.contains { $0.key == old.key && $0.rangeEnd == old.rangeEnd } }
                .map { .revoke(role: role.name, $0) }
        }
        // Covey may not have made the user of an application's name, so that one stays for as long as the application.
        let others = users.filter { user in
            user.roles.contains(Self.role(ofUser: user.name)) && !wanted.users.contains { $0.name == user.name }
        }
        let former = others.filter { user in
            Application.isUserOfPassword(user.name)
                || !user.name.contains(".") && !wanted.roles.contains { $0.name == Self.role(ofUser: user.name) }
        }
        let kept = others.filter { !former.contains($0) && !$0.name.contains(".") }
        for user in wanted.users + kept.map({ .init(name: $0.name) }) {
            let present = users.first { $0.name == user.name }
            if present == nil { changes.append(.addUser(user.name, hasPassword: !user.passwordHash.isEmpty)) }
            let missing = user.roles.filter { present?.roles.contains($0) != true }
            if !missing.isEmpty, !user.passwordHash.isEmpty { changes.append(.setPassword(user: user.name, hash: user.passwordHash)) }
            changes += missing.map { .grantRole($0, user: user.name) }
            // After a migration, an API server has both.
            let compacting = [Self.compactorRole, Self.rootRole]
            let surplus = compacting.filter { present?.roles.contains($0) == true && !user.roles.contains($0) }
            changes += surplus.map { .revokeRole($0, user: user.name) }
        }
        changes += former.map { .deleteUser($0.name) }
        return changes + roles.filter { role in !wanted.roles.contains { $0.name == role.name } }.map { .deleteRole($0.name) }
    }

    /// What was granted by hand, and ends when the users and roles that are `present` are made to match `target`. Unknown ones may have
    /// anything.
    package static func manualLosses(of present: Self?, in record: ClusterRecord, under target: Inventory) -> [Loss] {
        let current = Self(of: record.inventory.inventory, record.credentials)
        let wanted = Self(of: record, under: target)
        guard let present else {
            let text = "no member has reported the users and roles, so those who lose access cannot be named. Try again for their names"
            return current.roles.isEmpty && wanted.roles.isEmpty ? [] : [.application("any users that were given access by hand", text)]
        }
        let reasons = Dictionary(grouping: present.manualAccess(lostIn: wanted, from: current), by: \.name)
        return reasons.sorted { $0.key < $1.key }.map { .application($0.key, $0.value.map(\.text).joined(separator: "; ")) }
    }

    /// What the changes take away although `current` has not given it, so that no comparison of inventories shows the loss.
    func manualAccess(lostIn wanted: Self, from current: Self) -> [(name: String, text: String)] {
        changes(to: wanted).compactMap { change in
            switch change {
            case .revoke(let role, let changed), .grant(let role, let changed):
                let present = roles.first { $0.name == role }?.grants.first { $0.key == changed.key && $0.rangeEnd == changed.rangeEnd }
                guard let present, !current.roles.contains(where: { $0.name == role && $0.grants.contains(present) }),
                    !wanted.roles.contains(where: { $0.name == role && $0.grants.contains { $0.covers(present) } })
                else { return nil }
                let key = String(decoding: present.key.prefix { $0 != 0 }, as: UTF8.self).reported
                let text = "its role loses a permission on \(key.isEmpty ? "all keys" : key) that the inventory does not list"
                return (String(role.trimmingPrefix(Self.rolePrefix)).reported, text)
            case .revokeRole(let role, let user) where !current.users.contains(where: { $0.name == user && $0.roles.contains(role) }):
                return (user.reported, "its user loses the role \(role). Check that its prefixes cover all keys that it uses")
            case .deleteRole(let role):
                let holders = users.filter { $0.roles.contains(role) }.map(\.name)
                let others = holders.filter { name in !Application.isUserOfPassword(name) && !current.users.contains { $0.name == name } }
                let names = others.map(\.reported).joined(separator: ", ")
                return names.isEmpty ? nil : (names, "the role \(role.reported) is deleted, because no application in the inventory has it")
            default: return nil
            }
        }
    }
}

extension AgentPB.AccessGrant {
    static let read: Int32 = 0
    static let readWrite: Int32 = 2

    /// An empty end means a single key, and a zero byte means no end.
    fileprivate func covers(_ other: Self) -> Bool {
        func end(_ grant: Self) -> [UInt8] { grant.rangeEnd.isEmpty ? grant.key + [0] : grant.rangeEnd }
        return (kind == Self.readWrite || kind == other.kind) && !other.key.lexicographicallyPrecedes(key)
            && (rangeEnd == [0] || other.rangeEnd != [0] && !end(self).lexicographicallyPrecedes(end(other)))
    }

    fileprivate init(prefix: String, kind: Int32) {
        let key = prefix == "*" ? [] : Array(prefix.utf8)
        self.init(key: key.isEmpty ? [0] : key, rangeEnd: Primitives.rangeEnd(ofPrefix: key), kind: kind)
    }
}

extension Application {
    fileprivate var grants: [AgentPB.AccessGrant] {
        Set(writePrefixes).sorted().map { .init(prefix: $0, kind: AgentPB.AccessGrant.readWrite) }
            + Set(readPrefixes).subtracting(writePrefixes).sorted().map { .init(prefix: $0, kind: AgentPB.AccessGrant.read) }
    }

    /// The prefixes that it could no longer use as before.
    func prefixes(lostIn successor: Application) -> [String] {
        func covers(_ prefixes: [String], _ prefix: String) -> Bool { prefixes.contains { $0 == "*" || prefix.hasPrefix($0) } }
        return writePrefixes.filter { !covers(successor.writePrefixes, $0) }
            + readPrefixes.filter { !covers(successor.writePrefixes + successor.readPrefixes, $0) }
    }

    /// Whether it has had a certificate revoked, and has a connector that awaits one.
    func isReturning(to record: ClusterRecord) -> Bool {
        record.revoked.contains { $0.application == name }
            && connectors.contains { connector in !record.credentials.contains { $0.connector == connector.entry.id } }
    }

    /// Each password has a user of its own, so that one host's can be withdrawn.
    package static func user(of name: String, passwordHash: String) -> String { "\(name).\(InventoryHash.of(passwordHash).prefix(8))" }

    fileprivate static func isUserOfPassword(_ user: String) -> Bool {
        let suffix = user.drop { $0 != "." }.dropFirst()
        return suffix.count == 8 && suffix.allSatisfy(\.isHexDigit)
    }
}

extension AgentPB.IssuedCertificate {
    package static let applicationPrefix = "client "
    /// The owner of what `covey kubeadm` issues without an application in the inventory, and the common name of those certificates.
    package static let kubeadm = (application: "kubeadm", user: "kube-apiserver-etcd-client")

    package var application: String? {
        owner.hasPrefix(Self.applicationPrefix) ? String(owner.dropFirst(Self.applicationPrefix.count)) : nil
    }

    /// The user as which an application's credential acts.
    package var user: String {
        let name = application ?? ""
        guard passwordHash.isEmpty else { return Application.user(of: name, passwordHash: passwordHash) }
        return name == Self.kubeadm.application && !isDeclared ? Self.kubeadm.user : name
    }
}

extension ClusterRecord {
    /// The applications' certificates that are not revoked, in the order in which they were issued.
    package var credentials: [AgentPB.IssuedCertificate] { issued.filter { $0.application != nil } }
}

extension AgentPB.IssuedCertificate {
    /// The credentials that end with `target`, because it no longer has their application or their connector.
    package static func ended(in record: ClusterRecord, by target: Inventory) -> [Self] {
        record.credentials.filter { credential in
            guard let application = target.applications.first(where: { $0.name == credential.application }) else {
                return credential.isDeclared || record.inventory.inventory.applications.contains { $0.name == credential.application }
            }
            return !credential.connector.isEmpty && !application.connectors.contains { $0.entry.id == credential.connector }
        }
    }
}

extension [AgentPB.IssuedCertificate] {
    /// Replaces an entry that the operator's index has supplied without its details.
    package mutating func add(credential: AgentPB.IssuedCertificate) {
        removeAll { $0.serial == credential.serial }
        // A connector fetches only the newest one.
        for index in indices where self[index].connector == credential.connector { self[index].der = [] }
        append(credential)
    }
}
