// The identity and the credentials of an operation's coordinator: an operator, or an agent that reconciles its inventory file.

import Crypto
import Glibc
import Inventory
import Linux
import Rules

package struct CallerIdentity: Sendable {
    /// The owner that operations record.
    package var owner: String
    package var toAgents: TLSCredentials
    package var toMembers: TLSCredentials
    /// Nil on a machine without the CA keys.
    package var caSet: ClusterCAs?
    /// The operator's state directory; nil for an agent.
    package var directory: StateDirectory?

    package init(
        owner: String, toAgents: TLSCredentials, toMembers: TLSCredentials, caSet: ClusterCAs? = nil, directory: StateDirectory? = nil
    ) {
        self.owner = owner
        self.toAgents = toAgents
        self.toMembers = toMembers
        self.caSet = caSet
        self.directory = directory
    }

    /// On a machine with the CAs, this also renews the operator's certificates. Other machines get theirs with `covey operator`.
    package static func ofOperator(_ directory: StateDirectory, _ inventory: Inventory) throws(PKIError) -> CallerIdentity {
        var caSet: ClusterCAs?
        let hasGrant = try PKIFileSystem.local.exists(ClusterCAs.operatorDirectory(directory) + "/agent.crt")
        if ClusterCAs.areOnThisMachine(directory), let missing = ExternalCA.missingFile(of: inventory, on: directory.disk) {
            // This renews the certificate for the agents before it fails.
            do throws(PKIError) { caSet = try ClusterCAs(directory, inventory) } catch { if error != missing { throw error } }
            TerminalOutput.error("! \(missing)\n  Until then, you work without the CA keys.\n")
        } else if ClusterCAs.areOnThisMachine(directory) || !hasGrant {
            caSet = try ClusterCAs(directory, inventory)
        } else {
            try OperatorCertificateGrant.check(directory, inventory)
        }
        return CallerIdentity(
            owner: userAtHost, toAgents: toAgents(directory), toMembers: .init(toMembersOf: inventory, in: directory.client),
            caSet: caSet, directory: directory)
    }

    package static func toAgents(_ directory: StateDirectory) -> TLSCredentials {
        let identity = ClusterCAs.operatorDirectory(directory)
        return .init(trustedCA: identity + "/ca.crt", certificate: identity + "/agent.crt", key: identity + "/agent.key")
    }

    private static var userAtHost: String {
        var name = [CChar](repeating: 0, count: 256)
        unsafe gethostname(&name, name.count - 1)
        let host = String(decoding: name.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self)
        let user = unsafe getpwuid(getuid()).map { unsafe String(cString: $0.pointee.pw_name) } ?? String(getuid())
        return "\(user)@\(host)"
    }
}
