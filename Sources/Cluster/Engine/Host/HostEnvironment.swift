// The interfaces through which an agent reaches its host and the world. The daemon implements them with Linux, and the simulator with a
// model (ADR 47). The supervisor is passed beside them, because only the host's actor may use it.

import IO
import Linux
import Rules

package struct HostEnvironment: Sendable {
    package var disk: any Disk
    package var runtime: any HostRuntime
    package var network: any HostNetwork
    package var programs: any ProgramRunner
    package var events: any EventLog
    /// Opens the issuer that a file of root's configures. It blocks.
    package var openIssuer: @Sendable (_ settingsFile: String) throws -> any ExternalIssuer
    /// The binary that the host's package has installed.
    package var packagedBinary: String
    /// Nil if everything runs as one user.
    package var serverAccount: ServerAccount?

    package init(
        disk: any Disk, runtime: any HostRuntime, network: any HostNetwork, programs: any ProgramRunner, events: any EventLog,
        packagedBinary: String, serverAccount: ServerAccount?,
        openIssuer: @escaping @Sendable (String) throws -> any ExternalIssuer
    ) {
        self.disk = disk
        self.runtime = runtime
        self.network = network
        self.programs = programs
        self.events = events
        self.packagedBinary = packagedBinary
        self.serverAccount = serverAccount
        self.openIssuer = openIssuer
    }
}

/// The user and group of the server's unit. They are looked up for each use, because they can appear late or change.
package struct ServerAccount: Sendable {
    /// Returns nil while the account cannot be found.
    let find: @Sendable () -> (user: UInt32, group: UInt32)?
    /// Whether an ACL or a supplementary group may let it enter a directory, or read a file, that the mode closes.
    let hasFurtherAccess: @Sendable (_ path: String) throws(SystemError) -> Bool

    package init(
        find: @escaping @Sendable () -> (user: UInt32, group: UInt32)?,
        hasFurtherAccess: @escaping @Sendable (String) throws(SystemError) -> Bool = { _ in false }
    ) {
        self.find = find
        self.hasFurtherAccess = hasFurtherAccess
    }

    /// For changes: the server could not read a file that is written while the account is missing.
    func require() throws(AgentError) -> (user: UInt32, group: UInt32) {
        guard let ids = find() else { throw AgentError(.failed, "the user or the group covey cannot be found on this host") }
        return ids
    }
}

/// Obtains the member's certificates from a PKI outside Covey. See docs/adr/0036-certificate-issuers.md.
package protocol ExternalIssuer {
    /// Returns the certificate and its intermediate CAs as PEM. It blocks, and the caller verifies the result.
    func sign(_ request: IssuerRequest) throws -> [UInt8]
}

package struct IssuerRequest: Sendable {
    package var kind: CertificateKind
    package var commonName: String
    /// DNS names and IP addresses.
    package var names: [String]
    package var lifetimeSeconds: Int64
    /// The signing request, which has the same names.
    package var pem: [UInt8]

    package init(kind: CertificateKind, commonName: String, names: [String], lifetimeSeconds: Int64, pem: [UInt8]) {
        self.kind = kind
        self.commonName = commonName
        self.names = names
        self.lifetimeSeconds = lifetimeSeconds
        self.pem = pem
    }
}
