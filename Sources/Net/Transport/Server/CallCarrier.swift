// The operations that a server performs on a connection, whether the connection is on the server's own loop (`ServerConnection`) or on an
// I/O thread (`DistantConnection`). `GRPCServer` documents each function, and calls them only for open calls.

import GRPC

protocol CallCarrier: AnyObject {
    var peer: PeerIdentity { get }
    func takeTransferred() -> UInt64

    func finish(_ call: Call, _ status: GRPCStatus)
    func queuedBytes(_ call: Call) -> Int
    func notifyWritable(_ call: Call)
    func observe(_ call: Call, _ observer: any CallObserver)

    func follow(_ call: Call, _ source: any AnswerSource)
    func announceRest(_ call: Call, bytes: Int)
    func appendRest(_ call: Call, _ make: (inout [UInt8]) throws(GRPCStatus) -> Bool) throws(GRPCStatus)
    func begin(_ call: Call, rest: Int, _ encode: (inout [UInt8]) -> Void)
    func sendRest(_ call: Call, _ part: RawSpan)

    func respond(_ call: Call, status: Int, headers: [(name: String, value: String)], body: [UInt8])
    func startPieces(_ call: Call, status: Int, headers: [(name: String, value: String)])
    func sendPiece(_ call: Call, _ bytes: [UInt8]) -> Int?
    func endPieces(_ call: Call)

    func announceDrain(_ status: GRPCStatus)
    func drain(_ status: GRPCStatus)
    func giveWay()
    func close()
}

/// A snapshot of a connection's state that can be passed between threads.
struct ConnectionFacts: Sendable {
    var index: Int32
    var firstSerial: UInt64
    var peer: PeerIdentity
    var use: (use: ServerConnection.Use, since: UInt64)
    var lastRead: UInt64
    var load: ConnectionLoad
}

extension GRPCServer {
    func distant(_ index: Int32) -> DistantConnection? {
        guard let loops, loops.connections.indices.contains(Int(index)) else { return nil }
        return loops.connections[Int(index)]
    }

    func distant(_ call: Call) -> DistantConnection? { distant(call.connection).flatMap { $0.isCurrent(call) ? $0 : nil } }

    func carrier(_ index: Int32) -> (any CallCarrier)? { connections[Int(index)] ?? distant(index) }

    func carrier(_ call: Call) -> (any CallCarrier)? { current(call) ?? distant(call) }

    var carriers: [any CallCarrier] { connections.indices.compactMap { carrier(Int32($0)) } }

    /// Returns a snapshot of every connection. Blocks until the I/O threads have responded.
    func facts() -> [ConnectionFacts] {
        let near = connections.lazy.compactMap { $0 }.map {
            ConnectionFacts(index: $0.index, firstSerial: $0.firstSerial, peer: $0.peer, use: $0.use, lastRead: $0.lastRead, load: $0.load)
        }
        return Array(near) + (loops?.doors ?? []).flatMap { door in door.ask { $0.facts() } ?? [] }
    }
}
