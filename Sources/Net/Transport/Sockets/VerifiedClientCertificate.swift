/// A client certificate that the server has verified. A CA can be removed only when no client depends on it, and only the server can
/// observe that.
package struct VerifiedClientCertificate: Sendable, Hashable {
    package var subject: String
    package var issuer: String
    /// The subject of the trusted CA at the end of the certificate's chain.
    package var ca: String
    /// Seconds since 1970.
    package var notAfter: Int64

    package init(subject: String, issuer: String, ca: String, notAfter: Int64) {
        (self.subject, self.issuer, self.ca, self.notAfter) = (subject, issuer, ca, notAfter)
    }
}

package protocol CertificateObserver: AnyObject {
    /// Called when a connection from `address` begins. The returned number is passed back when it ends; nil when that is not
    /// needed.
    func began(_ certificate: VerifiedClientCertificate, from address: String) -> Int?
    func ended(_ number: Int)
}
