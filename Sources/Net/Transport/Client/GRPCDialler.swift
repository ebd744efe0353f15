// Opens the outgoing gRPC connections of one loop and holds what they share: buffers, and the list of connections to flush at the end of
// each loop iteration. The loop's thread owns it.
//
//     let connection = try dialler.dial(address, settings, owner)      connecting; the owner is notified of the result
//     owner.connectionReady(connection)
//     connection.start(head, receiver)                                 any number of calls
//     owner.connectionClosed(connection, reason)                       once, last

import GRPC
import Linux
import Primitives
import TLS

package protocol GRPCClientConnectionOwner: AnyObject {
    /// Called when the server's HTTP/2 SETTINGS have arrived, so that calls can start.
    func connectionReady(_ connection: GRPCClientConnection)
    /// The server accepts no new calls on this connection; open calls continue. `tooManyPings`: the cause was too frequent keep-alives.
    func connectionDraining(_ connection: GRPCClientConnection, tooManyPings: Bool)
    /// The connection could not be established, or was lost. Its calls have already been ended.
    func connectionClosed(_ connection: GRPCClientConnection, reason: GRPCStatus)
}

package final class GRPCDialler {
    package struct Settings {
        /// The `:authority` of calls.
        package var authority = ""
        package var userAgent = "covey"
        /// The timeout in nanoseconds from the start of connecting to the server's first HTTP/2 frame; zero for none.
        package var connectTimeout: UInt64 = 5_000_000_000
        /// The server is pinged when calls are open and nothing was received for this long; 0 for never.
        package var keepaliveTime: UInt64 = 10_000_000_000
        package var keepaliveTimeout: UInt64 = 6_000_000_000
        /// Ping the server even when no calls are open.
        package var keepaliveWithoutCalls = false
        /// The connection drains after this many calls, because HTTP/2 has only 2^30 stream IDs for them.
        package var callsMax = 1 << 29
        package var sendBytesMax = Int(Int32.max)
        package var receiveBytesMax = Int(Int32.max)

        package init() {}
    }

    package let loop: EventLoop
    private var dirty: [GRPCClientConnection] = []
    /// All open connections, including those that are closing and that their owners have released.
    private var connections: [ObjectIdentifier: GRPCClientConnection] = [:]

    /// Shared by all connections of the loop, because only one of them reads or writes at a time.
    var input = [UInt8](repeating: 0, count: 65536)
    var output: [UInt8] = []

    package init(loop: EventLoop) {
        self.loop = loop
        output.reserveCapacity(256 * 1024)
        loop.atEndOfIteration { [weak self] in self?.flush() }
    }

    /// Starts to connect. Only local errors are thrown; remote failures are reported through `connectionClosed`.
    package func dial(
        _ address: SocketAddress, _ settings: Settings, tls: TLSSession?, _ owner: any GRPCClientConnectionOwner
    ) throws(SystemError) -> GRPCClientConnection {
        loop.assertOwner()
        let connection = try GRPCClientConnection(
            dialler: self, address: address, settings: settings, tls: tls, owner: owner)
        connections[ObjectIdentifier(connection)] = connection
        return connection
    }

    /// Closes every connection at the end of this loop iteration.
    package func closeAll(_ reason: GRPCStatus) {
        loop.assertOwner()
        for connection in connections.values { connection.close(reason) }
    }

    func removed(_ connection: GRPCClientConnection) { connections[ObjectIdentifier(connection)] = nil }

    func markDirty(_ connection: GRPCClientConnection) {
        loop.assertOwner()
        guard !connection.isDirty else { return }
        connection.isDirty = true
        dirty.append(connection)
    }

    private func flush() {
        // Repeat, because flushing can end calls, and their callbacks can start new ones.
        while !dirty.isEmpty {
            let now = dirty
            dirty.removeAll(keepingCapacity: true)
            for connection in now {
                connection.isDirty = false
                connection.flush()
            }
        }
    }
}
