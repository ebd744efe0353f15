// How many loops a server has for its connections. The first is the member's: it decides and applies. Each further one has connections
// of clients, with their TLS, HTTP/2 and small reads.

import Glibc

package enum LoopCount {
    /// Far more than one member can keep busy.
    package static let most = 64

    /// `wanted`: the setting; 0 for as many as are useful with so many processors.
    ///
    /// A further loop gains something when it has a processor to itself. On a small machine the log, the store and the handshakes need
    /// the others, and passing calls between threads only costs. A member cannot feed more than a few loops with writes.
    package static func chosen(_ wanted: UInt64, processors: Int) -> Int {
        if wanted > 0 { return min(Int(clamping: wanted), most) }
        return processors < 4 ? 1 : processors < 8 ? 2 : 3
    }

    package static var processors: Int { sysconf(Int32(_SC_NPROCESSORS_ONLN)) }
}
