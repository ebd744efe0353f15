// Who works on a cluster, and with which certificates: the operator, who has the authorities, or the agent of a host that conducts
// a convergence. Such an agent has no authorities, and other agents let it do only what their own files allow.

import Certificates
import Crypto
import Glibc
import Inventory
import Linux

package struct FleetIdentity: Sendable {
    /// The owner that operations record.
    package var owner: String
    package var toAgents: Credentials
    package var toMembers: Credentials
    /// Nil when holders issue the certificates.
    package var authorities: FleetAuthorities?
    /// The operator's folder; nil for an agent.
    package var folder: StateFolder?

    package init(
        owner: String, toAgents: Credentials, toMembers: Credentials, authorities: FleetAuthorities? = nil, folder: StateFolder? = nil
    ) {
        self.owner = owner
        self.toAgents = toAgents
        self.toMembers = toMembers
        self.authorities = authorities
        self.folder = folder
    }

    /// On a machine with the authorities, this also renews the operator's own certificates. On others they were granted with `covey
    /// operator`.
    package static func ofOperator(_ folder: StateFolder, _ inventory: Inventory) throws(PKIError) -> FleetIdentity {
        var authorities: FleetAuthorities?
        if FleetAuthorities.areHere(folder) || !FileSystem.exists(FleetAuthorities.operatorFolder(folder) + "/agent.crt") {
            authorities = try FleetAuthorities(folder, inventory)
        } else {
            try OperatorGrant.check(folder, inventory)
        }
        return FleetIdentity(
            owner: person, toAgents: toAgents(folder), toMembers: .init(toMembersOf: inventory, in: folder.client),
            authorities: authorities, folder: folder)
    }

    package static func toAgents(_ folder: StateFolder) -> Credentials {
        let identity = FleetAuthorities.operatorFolder(folder)
        return .init(trustedCA: identity + "/ca.crt", certificate: identity + "/agent.crt", key: identity + "/agent.key")
    }

    private static var person: String {
        var name = [CChar](repeating: 0, count: 256)
        unsafe gethostname(&name, name.count - 1)
        let host = String(decoding: name.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self)
        let user = unsafe getpwuid(getuid()).map { unsafe String(cString: $0.pointee.pw_name) } ?? String(getuid())
        return "\(user)@\(host)"
    }
}
