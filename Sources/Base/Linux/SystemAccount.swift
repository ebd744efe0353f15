import Glibc

/// Finds users and groups of this machine by name. Both can change, or be unknown while a directory service is down.
package enum SystemAccount {
    private static let entryBytesMax = 64 << 10

    /// The user, and its primary group.
    package static func ids(_ name: String) -> (user: UInt32, group: UInt32)? {
        var entry = unsafe passwd()
        var found: UnsafeMutablePointer<passwd>?
        var buffer = [CChar](repeating: 0, count: entryBytesMax)
        guard unsafe getpwnam_r(name, &entry, &buffer, entryBytesMax, &found) == 0, unsafe found != nil else { return nil }
        return unsafe (entry.pw_uid, entry.pw_gid)
    }

    /// The user and the group that Covey's units name. An account that existed before may have a primary group that others share.
    package static var server: (user: UInt32, group: UInt32)? {
        var entry = unsafe group()
        var found: UnsafeMutablePointer<group>?
        var buffer = [CChar](repeating: 0, count: entryBytesMax)
        guard let user = ids("covey")?.user, unsafe getgrnam_r("covey", &entry, &buffer, entryBytesMax, &found) == 0, unsafe found != nil
        else { return nil }
        return unsafe (user, entry.gr_gid)
    }

    /// All groups that systemd gives the server.
    package static var serverGroups: [UInt32] {
        guard let group = server?.group else { return [] }
        var groups = [gid_t](repeating: 0, count: Int(NGROUPS_MAX))
        var count = Int32(groups.count)
        return unsafe getgrouplist("covey", group, &groups, &count) < 0 ? [group] : Array(groups.prefix(Int(count)))
    }
}
