import Glibc

/// Finds users of this machine by name.
package enum SystemAccount {
    package static func ids(_ name: String) -> (user: UInt32, group: UInt32)? {
        guard let entry = unsafe getpwnam(name) else { return nil }
        return unsafe (entry.pointee.pw_uid, entry.pointee.pw_gid)
    }
}
