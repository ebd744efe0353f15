// The operations that a server performs on a connection, whether the connection is on the server's own loop (`ServerConnection`) or on an
// I/O thread (`ConnectionProxy`). `HTTPServer` documents each function, and calls them only for open calls.

import GRPC

protocol ServerCallTransport: AnyObject {
    var peer: PeerIdentity { get }
    func takeTransferred() -> UInt64

    func finish(_ call: ServerCall, _ status: GRPCStatus)
    func queuedBytes(_ call: ServerCall) -> Int
    func notifyWritable(_ call: ServerCall)
    func observe(_ call: ServerCall, _ observer: any CallCancellationObserver)
    func streamHandler(of call: ServerCall) -> (any StreamHandler)?

    func setResponseSource(_ call: ServerCall, _ source: any LargeResponseSource)
    func setRemainingLength(_ call: ServerCall, bytes: Int)
    func appendRemainder(_ call: ServerCall, _ make: (inout [UInt8]) throws(GRPCStatus) -> Bool) throws(GRPCStatus)
    func beginMessage(_ call: ServerCall, rest: Int, _ encode: (inout [UInt8]) -> Void)
    func sendRemainder(_ call: ServerCall, _ part: RawSpan)

    func respond(_ call: ServerCall, status: Int, headers: [(name: String, value: String)], body: [UInt8])
    func startChunks(_ call: ServerCall, status: Int, headers: [(name: String, value: String)])
    func sendChunk(_ call: ServerCall, _ bytes: [UInt8]) -> Int?
    func endChunks(_ call: ServerCall)

    func announceDrain(_ status: GRPCStatus)
    func drain(_ status: GRPCStatus)
    func evict()
    func close()
}

/// A snapshot of a connection's state that can be passed between threads.
struct ConnectionSnapshot: Sendable {
    var index: Int32
    var firstSerial: UInt64
    var peer: PeerIdentity
    var use: (use: ServerConnection.Activity, since: UInt64)
    var lastRead: UInt64
    var load: ConnectionTrafficCounters
}

extension HTTPServer {
    func connectionProxy(_ index: Int32) -> ConnectionProxy? {
        guard let loops, loops.connections.indices.contains(Int(index)) else { return nil }
        return loops.connections[Int(index)]
    }

    func connectionProxy(_ call: ServerCall) -> ConnectionProxy? {
        connectionProxy(call.connection).flatMap { $0.isCurrent(call) ? $0 : nil }
    }

    func transport(_ index: Int32) -> (any ServerCallTransport)? { connections[Int(index)] ?? connectionProxy(index) }

    func transport(_ call: ServerCall) -> (any ServerCallTransport)? { current(call) ?? connectionProxy(call) }

    var transports: [any ServerCallTransport] { connections.indices.compactMap { transport(Int32($0)) } }

    /// Returns a snapshot of every connection. Blocks until the I/O threads have responded.
    func connectionSnapshots() -> [ConnectionSnapshot] {
        let near = connections.lazy.compactMap { $0 }.map {
            ConnectionSnapshot(
                index: $0.index, firstSerial: $0.firstSerial, peer: $0.peer, use: $0.use, lastRead: $0.lastRead, load: $0.load)
        }
        return Array(near) + (loops?.handles ?? []).flatMap { handle in handle.query { $0.connectionSnapshots() } ?? [] }
    }
}
