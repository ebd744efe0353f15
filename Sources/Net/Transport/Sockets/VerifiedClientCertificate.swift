/// A summary of a verified client certificate. The server tracks these so that a CA rotation can check that no client still uses the old
/// CA.
package struct VerifiedClientCertificate: Sendable, Hashable {
    package var subject: String
    package var issuer: String
    /// The subject of the trusted CA at the end of the certificate's chain.
    package var ca: String
    package var serial: [UInt8]
    /// The certificate's validity, in seconds since 1970.
    package var notBefore: Int64
    package var notAfter: Int64
    /// A connector has presented it for its own checks, which says nothing about what its application has loaded.
    package var isProbe: Bool

    /// The server name with which a connector marks such a connection.
    package static let probeServerName = "probe.covey.invalid"

    package init(
        subject: String, issuer: String, ca: String, serial: [UInt8] = [], notBefore: Int64 = 0, notAfter: Int64, isProbe: Bool = false
    ) {
        self.subject = subject
        self.issuer = issuer
        self.ca = ca
        self.serial = serial
        self.notBefore = notBefore
        self.notAfter = notAfter
        self.isProbe = isProbe
    }
}

package protocol ClientCertificateObserver: AnyObject {
    /// Called when a client connects from `address`. Returns an ID to pass to `ended` when it disconnects.
    func began(_ certificate: VerifiedClientCertificate, from address: String) -> Int
    func ended(_ number: Int)
}
