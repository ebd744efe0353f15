// An HTTP/2 connection being moved to an I/O thread, between two loop iterations. Its socket, TLS session, streams and partially read or
// sent data move with it. The handlers and observers of its calls stay in the `ConnectionProxy` that replaces it.

import HTTP2

struct ConnectionMigration {
    private let connection: ServerConnection
    private let socket: AcceptedSocket
    /// The calls that have a stream handler, and the start times of calls by serial number.
    private var streaming: [ServerCall] = []
    private var starts: [UInt64: UInt64] = [:]

    /// Detaches the connection from the main loop. Returns nil if it cannot be moved right now.
    init?(_ connection: ServerConnection, leaving proxied: ConnectionProxy) {
        let server = connection.server
        guard let session = connection.session, let socket = connection.detach(proxied) else { return nil }
        self.connection = connection
        self.socket = socket
        for slot in 0..<session.slotCount where session.withStream(slot, { $0.isOpen }) {
            let call = connection.call(slot, session)
            let (objects, isResponseComplete, queued) = session.withStream(slot) { stream in
                defer { stream.object = nil }
                return (stream.objects, stream.trailers != nil, stream.queuedBytes)
            }
            if isResponseComplete { continue }
            proxied.open(call)
            proxied.streams[slot].objects = objects
            proxied.streams[slot].submitted = queued
            if objects?.handler != nil { streaming.append(call) }
            starts[call.serial] = server.starts.removeValue(forKey: call.serial)
            // A large response that still waits for its total length is not sending yet. It will request a writable notification itself.
            let isSending = queued > server.limits.highWater && session.withStream(slot) { $0.headSent }
            if session.awaitsWritable(slot) || isSending { awaitingWritable.append(call) }
        }
        server.unfinishedBytes -= connection.unfinishedBytes
        server.countUnsent(0, for: connection)
        session.leaveLoop()
    }

    /// The calls whose writable notification must be requested again after the move.
    private(set) var awaitingWritable: [ServerCall] = []

    /// Attaches the connection to its new loop. Runs on the I/O thread.
    func arrive(at loop: IOLoop) {
        let server = loop.server
        guard let session = connection.session else { return }
        session.joinLoop(server.bufferPool, server.streamBudget)
        for call in streaming { connection.objects(Int(call.slot), session).handler = ForwardingStreamHandler(loop, call) }
        server.starts.merge(starts) { $1 }
        server.unfinishedBytes += connection.unfinishedBytes
        server.insert(connection)
        connection.attach(server, socket)
    }
}
