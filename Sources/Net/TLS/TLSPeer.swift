// The identity at the other end of a TLS connection, taken from its certificate.

import Crypto

package struct TLSPeer: Sendable {
    package var commonName: String
    package var dnsNames: [String]
    package var ipAddresses: [[UInt8]]
    /// The certificate's serial number, big-endian.
    package var serial: [UInt8]
    /// The certificate's expiry time, in seconds since 1970.
    package var notAfter: Int64
    /// Whether the chain was checked against the trusted CAs.
    package var isVerified: Bool
    /// The chain from the leaf to the root; empty when it was not verified or the session was resumed.
    package var chain: [Certificate]

    init(_ leaf: Certificate, chain: [Certificate], isVerified: Bool) {
        commonName = leaf.commonName
        dnsNames = leaf.dnsNames
        ipAddresses = leaf.ipAddresses
        serial = leaf.serial
        notAfter = leaf.notAfter
        self.isVerified = isVerified
        self.chain = chain
    }
}
