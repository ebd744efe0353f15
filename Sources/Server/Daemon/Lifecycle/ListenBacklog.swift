import Glibc

/// Connections wait in the kernel while a member starts.
enum ListenBacklog {
    private static let ageMaxMilliseconds: UInt32 = 1_000

    /// Whether the client has stopped sending, and its request is old. It has probably given up, and a late write could undo its next one.
    static func isAbandoned(_ descriptor: Int32) -> Bool {
        var info = tcp_info()
        var size = socklen_t(MemoryLayout<tcp_info>.size)
        // This fails for a Unix socket.
        guard unsafe getsockopt(descriptor, Int32(IPPROTO_TCP), TCP_INFO, &info, &size) == 0 else { return false }
        return info.tcpi_state == TCP_CLOSE_WAIT && info.tcpi_last_data_recv >= ageMaxMilliseconds
    }
}
