/// Hashes passwords with bcrypt. Hashing and checking take tens of milliseconds by design, so wherever a client waits, the shell
/// runs them on a thread of their own. Only entries proposed by members older than 3.5 make the state machine compute a hash
/// itself.
package protocol PasswordHasher: Sendable {
    /// Creates a hash with a new salt. Nil when the password is longer than `passwordBytesMax`, or contains a zero byte, where the
    /// system's crypt would stop.
    func hash(_ password: Bytes) -> Bytes?

    /// Whether the hash belongs to this password. The comparison always takes the same time.
    func matches(_ password: Bytes, hash: Bytes) -> Bool
}
