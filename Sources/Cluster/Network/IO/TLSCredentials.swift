// The paths of a caller's certificate, its key, and the CAs that it trusts.

import CoveyClient
import Inventory
import Linux

package struct TLSCredentials: Sendable, Equatable {
    package var trustedCA: String
    package var certificate: String
    package var key: String

    package init(trustedCA: String, certificate: String, key: String) {
        self.trustedCA = trustedCA
        self.certificate = certificate
        self.key = key
    }

    /// The credentials for members, in an operator's or an agent's directory; none if the members do not use TLS.
    package init(toMembersOf inventory: Inventory, in directory: String) {
        self = inventory.clientCA.isNone ? .none : TLSCredentials(directory)
    }

    private init(_ directory: String) {
        self.init(trustedCA: directory + "/ca.crt", certificate: directory + "/client.crt", key: directory + "/client.key")
    }

    /// For members without TLS.
    package static let none = TLSCredentials(trustedCA: "", certificate: "", key: "")
    package var isPlaintext: Bool { self == .none }

    /// Changes whenever one of the files does. A file that cannot be inspected has an empty stamp, and loading it reports why.
    package var stamp: [[Int64]] {
        isPlaintext ? [] : [trustedCA, certificate, key].map { path in bestEffort { try FileSystem.status(path).stamp } ?? [] }
    }

    /// For a client of the members; nil without TLS.
    package var tls: ClientConfiguration.TLS? { isPlaintext ? nil : .init(trustedCA: trustedCA, certificate: certificate, key: key) }
}
