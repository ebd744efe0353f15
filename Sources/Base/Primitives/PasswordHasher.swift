/// Hashes passwords with bcrypt. Hashing and verifying take tens of milliseconds by design, so the server runs them on a separate thread
/// for client requests. The state machine computes a hash itself only for entries proposed by members older than 3.5.
package protocol PasswordHasher: Sendable {
    /// Hashes the password with a new salt. Returns nil if it is longer than `passwordBytesMax`, or contains a zero byte, at which the
    /// system's crypt library would truncate it.
    func hash(_ password: Bytes) -> Bytes?

    /// Whether the hash belongs to this password. The comparison takes constant time.
    func matches(_ password: Bytes, hash: Bytes) -> Bool
}
