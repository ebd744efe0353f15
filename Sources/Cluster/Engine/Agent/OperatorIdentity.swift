// Identifies a caller by its certificate.

import Crypto
import Rules
import Transport

extension PeerIdentity {
    /// An operator's certificate must have been issued directly by a CA in the file `ca`.
    func isOperator(by ca: String) -> Bool {
        // A file that cannot be read trusts no issuer.
        let roots = (try? Certificate.load(ca)) ?? []
        return Principal(commonName: commonName ?? "")?.isOperator == true && roots.contains { $0.subject == issuer }
    }
}
