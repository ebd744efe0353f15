// Words for the remaining validity of certificates.

import AgentProtocol
import Inventory

package enum CertificateExpiry {
    /// A short form: `21d`, `5h`, `3m`.
    package static func span(_ seconds: Int64) -> String {
        if seconds >= 2 * 86_400 { return "\(seconds / 86_400)d" }
        return seconds >= 2 * 3_600 ? "\(seconds / 3_600)h" : "\(max(0, seconds) / 60)m"
    }

    /// What to do about an expiring certificate that Covey does not issue itself.
    package static func externalRemedy(_ kind: String, _ directory: String, _ host: String) -> String {
        "issue a new certificate and install it as \(directory)/\(kind).crt and .key on \(host); the agent loads it automatically"
    }
}

extension AgentPB.CertificateState {
    /// The directory of an externally issued certificate; nil if Covey issues it.
    package func externalDirectory(_ inventory: Inventory) -> String? {
        guard isExternal, let role = ["server": CARole.client, "client": .client, "peer": .peer][name] else { return nil }
        return role.settings(inventory).externalDirectory
    }
}
