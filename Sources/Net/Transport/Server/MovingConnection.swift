// An HTTP/2 connection on its way to a further loop, between two turns. It takes along its socket, TLS, streams, and all that is half
// read or half sent. Handlers and observers of its calls stay, in the `DistantConnection` that takes its place.

import HTTP2

struct MovingConnection {
    private let connection: ServerConnection
    private let socket: AcceptedSocket
    /// The calls that have a handler, and when calls began, by their serial numbers.
    private var streaming: [Call] = []
    private var starts: [UInt64: UInt64] = [:]

    /// Nil when this is not the moment.
    init?(_ connection: ServerConnection, leaving distant: DistantConnection) {
        let server = connection.server
        guard let session = connection.session, let socket = connection.leave(distant) else { return nil }
        self.connection = connection
        self.socket = socket
        for slot in 0..<session.slotCount where session.withStream(slot, { $0.isOpen }) {
            let call = connection.call(slot, session)
            let (objects, isAnswered, queued) = session.withStream(slot) { stream in
                defer { stream.object = nil }
                return (stream.objects, stream.trailers != nil, stream.queuedBytes)
            }
            if isAnswered { continue }
            distant.open(call)
            distant.streams[slot].objects = objects
            distant.streams[slot].ordered = queued
            if objects?.handler != nil { streaming.append(call) }
            starts[call.serial] = server.starts.removeValue(forKey: call.serial)
            // The beginning of an answer that is still being measured does not leave, and its source asks by itself.
            let isSending = queued > server.limits.highWater && session.withStream(slot) { $0.headSent }
            if session.awaitsRoom(slot) || isSending { awaitingRoom.append(call) }
        }
        server.unfinishedBytes -= connection.unfinishedBytes
        server.countUnsent(0, for: connection)
        session.leaveLoop()
    }

    /// For these the server must ask again, once the connection is there.
    private(set) var awaitingRoom: [Call] = []

    /// Called on the further loop.
    func arrive(at loop: FurtherLoop) {
        let server = loop.server
        guard let session = connection.session else { return }
        session.joinLoop(server.spares, server.streamRoom)
        for call in streaming { connection.objects(Int(call.slot), session).handler = RelayedStream(loop, call) }
        server.starts.merge(starts) { $1 }
        server.unfinishedBytes += connection.unfinishedBytes
        server.insert(connection)
        connection.join(server, socket)
    }
}
