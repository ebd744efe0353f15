// Decides from the certificate shown whether the caller is an operator.

import Crypto
import Host
import Transport

extension PeerIdentity {
    /// True when the authority itself, whose file this is, issued the certificate. Holders issue only for agents.
    func isOperator(by ca: String) -> Bool {
        // An authority that cannot be read has verified nobody.
        let roots = (try? Certificate.load(ca)) ?? []
        return HostState.isOperator(commonName ?? "") && roots.contains { $0.subject == issuer }
    }
}
