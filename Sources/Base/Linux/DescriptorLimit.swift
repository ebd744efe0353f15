// Limits how many descriptors each part of the process may use. The kernel always gives out the lowest free number, so the number
// shows how many are open. A part that closes every descriptor above a certain number can never use up those above it.
//
//     0 ................. line of strangers ........ line of members ........ limit
//       everybody         | members, log, store      | log, store, snapshots  |

import Glibc

package enum DescriptorLimit {
    /// The kinds of connections that a listener accepts.
    package enum Share: Sendable {
        /// Connections from anybody who can reach the port.
        case strangers
        /// Connections from other members. Strangers can reach this port too, but the log does not depend on it.
        case members
    }

    /// How many descriptors are kept free from strangers, as in etcd. With a small limit it is a third of it.
    private static let reservedMax = 150

    /// Raises the soft limit to the hard one, and returns it. Services start with a low limit for the sake of old programs that
    /// cannot handle more. Child processes inherit the new one.
    @discardableResult
    package static func raise() -> Int {
        var limit = get()
        if limit.rlim_cur < limit.rlim_max {
            limit.rlim_cur = limit.rlim_max
            // If this is refused, the limit stays as it was, and the shares are computed from that.
            _ = unsafe setrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
        }
        return current
    }

    package static var current: Int { Int(clamping: get().rlim_cur) }

    /// Connections of this kind are refused from this descriptor number on.
    package static func line(_ share: Share, of limit: Int = current) -> Int32 {
        let reserved = min(reservedMax, limit / 3)
        return Int32(clamping: limit - (share == .strangers ? reserved : reserved / 3))
    }

    private static func get() -> rlimit {
        var limit = rlimit()
        _ = unsafe getrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
        return limit
    }
}
