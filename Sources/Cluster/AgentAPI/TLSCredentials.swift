// The certificates that somebody shows to members, or to agents, by their paths.

import CoveyClient
import Inventory

package struct TLSCredentials: Sendable, Equatable {
    package var trustedCA: String
    package var certificate: String
    package var key: String

    package init(trustedCA: String, certificate: String, key: String) {
        self.trustedCA = trustedCA
        self.certificate = certificate
        self.key = key
    }

    /// Those for members, in the folder where the operator or an agent keeps them. Members without TLS are shown none.
    package init(toMembersOf inventory: Inventory, in directory: String) {
        self = inventory.clientCA.isNone ? .none : TLSCredentials(directory)
    }

    private init(_ directory: String) {
        self.init(trustedCA: directory + "/ca.crt", certificate: directory + "/client.crt", key: directory + "/client.key")
    }

    /// For members that speak without TLS.
    package static let none = TLSCredentials(trustedCA: "", certificate: "", key: "")
    package var isPlaintext: Bool { self == .none }

    /// For a client of the members; nil without TLS.
    package var tls: ClientConfiguration.TLS? { isPlaintext ? nil : .init(trustedCA: trustedCA, certificate: certificate, key: key) }
}
