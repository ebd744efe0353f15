// The number of I/O threads. The first is the main thread, which also runs Raft and applies entries. Each additional one serves client
// connections: TLS, HTTP/2 and small reads.

package enum IOThreadCount {
    /// The maximum number of I/O threads, far more than one member can keep busy.
    package static let maximum = 64

    /// `wanted`: the value of --io-threads; 0 chooses by the number of processors.
    ///
    /// An additional I/O thread only helps if it has a processor to itself. On a small machine the WAL, the store and TLS handshakes need
    /// the other processors, and passing calls between threads is pure overhead. Write throughput does not grow beyond a few I/O threads.
    package static func chosen(_ wanted: UInt64, processors: Int) -> Int {
        if wanted > 0 { return min(Int(clamping: wanted), maximum) }
        return processors < 4 ? 1 : processors < 8 ? 2 : 3
    }
}
