// The services that authentication needs from the Crypto module: password hashes and signed tokens.

import GRPC
import Primitives

/// bcrypt reads no further than this many bytes of a password.
package let passwordBytesMax = 72

/// Makes and checks signed tokens (JWT), which can replace simple tokens.
package protocol TokenSigner: Sendable {
    /// Creates a token for the user and auth revision. It expires after the signer's TTL, counted from `unixTime` (in seconds).
    func sign(user: Bytes, authRevision: UInt64, unixTime: Int64) throws(GRPCStatus) -> Bytes

    /// The identity in the token, if its algorithm, signature and expiry are valid.
    func verify(_ token: Bytes, unixTime: Int64) -> AuthIdentity?
}

/// The user who makes a request, and the auth revision at which the user was authenticated. The header of a proposal contains it.
package struct AuthIdentity: Equatable, Sendable {
    package var user: Bytes
    package var authRevision: UInt64

    package init(user: Bytes, authRevision: UInt64) {
        self.user = user
        self.authRevision = authRevision
    }

    /// The caller of a request without credentials.
    package static let anonymous = AuthIdentity(user: [], authRevision: 0)
}
