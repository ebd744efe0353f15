// Makes TLSSession usable by connections, which know TLS only as `TransportSecurity`.

import Crypto
import TLS

extension TLSSession: TransportSecurity {
    package var shownCertificate: ShownCertificate? {
        guard let peer = peer(), peer.isVerified, let leaf = peer.chain.first, let authority = peer.chain.last else { return nil }
        return ShownCertificate(subject: leaf.subject, issuer: leaf.issuer, authority: authority.subject, notAfter: leaf.notAfter)
    }
}
