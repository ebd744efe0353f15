/// The certificate that identifies an agent to operators and to other agents. The agent CA issues it at enrollment, for as long as the CA
/// is valid, so it never needs renewal. It is replaced when that CA is rotated, and revoked when its host leaves the inventory.
package enum AgentIdentity {
    /// The certificate kind in requests and responses, alongside `server`, `peer` and `client`.
    package static let name = "agent"

    package static func commonName(_ host: String) -> String { Principal.agent(host: host).description }
}
