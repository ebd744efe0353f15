// The certificates that somebody shows to members, or to agents, by their paths.

import CoveyClient
import Inventory

package struct Credentials: Sendable, Equatable {
    package var trustedCA: String
    package var certificate: String
    package var key: String

    package init(trustedCA: String, certificate: String, key: String) {
        self.trustedCA = trustedCA
        self.certificate = certificate
        self.key = key
    }

    /// Those for members, in the folder where the operator or an agent keeps them. Members without TLS are shown none.
    package init(toMembersOf inventory: Inventory, in folder: String) {
        self = inventory.clientCA.isNone ? .none : Credentials(folder)
    }

    private init(_ folder: String) {
        self.init(trustedCA: folder + "/ca.crt", certificate: folder + "/client.crt", key: folder + "/client.key")
    }

    /// For members that speak without TLS.
    package static let none = Credentials(trustedCA: "", certificate: "", key: "")
    package var areNone: Bool { self == .none }

    /// For a client of the members; nil without TLS.
    package var tls: ClientConfiguration.TLS? { areNone ? nil : .init(trustedCA: trustedCA, certificate: certificate, key: key) }
}
