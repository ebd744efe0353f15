// Reserves file descriptors so that connections cannot exhaust them. The kernel always allocates the lowest free number, so a descriptor's
// number shows how many are open. A listener closes every connection whose descriptor is above its threshold.
//
//     0 ................. client threshold ......... peer threshold ......... limit
//       any use           | peers, WAL, store        | WAL, store, snapshots  |

import Glibc

package enum FileDescriptorLimit {
    /// The kinds of connections that a listener accepts.
    package enum ConnectionKind: Sendable {
        /// Client connections, which anyone who can reach the port may open.
        case clients
        /// Peer connections. Anyone may reach this port too, so some descriptors stay reserved for the WAL and the store.
        case peers
    }

    /// The number of descriptors that client connections cannot use, as in etcd. At most a third of the limit is reserved.
    private static let reservedMax = 150

    /// Raises the soft limit to the hard limit and returns it. Services start with a low soft limit for compatibility with old software.
    /// Child processes inherit the new limit.
    @discardableResult
    package static func raise() -> Int {
        var limit = get()
        if limit.rlim_cur < limit.rlim_max {
            limit.rlim_cur = limit.rlim_max
            // If the kernel refuses, the old limit stays, and the thresholds are computed from it.
            _ = unsafe setrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
        }
        return current
    }

    package static var current: Int { Int(clamping: get().rlim_cur) }

    /// The descriptor number from which connections of this kind are refused.
    package static func threshold(_ share: ConnectionKind, of limit: Int = current) -> Int32 {
        let reserved = min(reservedMax, limit / 3)
        return Int32(clamping: limit - (share == .clients ? reserved : reserved / 3))
    }

    private static func get() -> rlimit {
        var limit = rlimit()
        _ = unsafe getrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
        return limit
    }
}
