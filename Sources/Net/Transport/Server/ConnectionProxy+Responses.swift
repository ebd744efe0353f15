// Turns responses into commands for the I/O thread that owns the connection. Small messages are encoded directly into the command batch;
// large ones are passed in their own array.

import GRPC
import Primitives

extension ConnectionProxy: GRPCResponder, ManagedConnection {
    func reply(_ call: ServerCall, _ encode: (inout [UInt8]) -> Void) {
        guard awaitsResponse(call) else { return }
        let start = ioLoop.commands.bytes.count
        encode(&ioLoop.commands.bytes)
        ioLoop.enqueue(call, .reply(start..<ioLoop.commands.bytes.count))
        responded(call)
    }

    func replyOrFail(_ call: ServerCall, _ encode: (inout [UInt8]) throws(GRPCStatus) -> Bool) {
        guard awaitsResponse(call) else { return }
        let start = ioLoop.commands.bytes.count
        do throws(GRPCStatus) {
            if try encode(&ioLoop.commands.bytes) {
                ioLoop.enqueue(call, .reply(start..<ioLoop.commands.bytes.count))
                return responded(call)
            }
        } catch {
            ioLoop.commands.bytes.removeSubrange(start...)
            return finish(call, error)
        }
        let beginning = Array(ioLoop.commands.bytes[start...])
        ioLoop.commands.bytes.removeSubrange(start...)
        streams[Int(call.slot)].submitted += GRPCFraming.headerSize + beginning.count
        runOnIOThread(call, bytes: beginning.count) { server in
            server.replyOrFail(call, isLarge: true) { (output) throws(GRPCStatus) in
                output += beginning
                return false
            }
        }
    }

    func send(_ call: ServerCall, _ encode: (inout [UInt8]) -> Void) -> Int {
        guard awaitsResponse(call) else { return queuedBytes(call) }
        let start = ioLoop.commands.bytes.count
        encode(&ioLoop.commands.bytes)
        ioLoop.enqueue(call, .send(start..<ioLoop.commands.bytes.count))
        queued(call, GRPCFraming.headerSize + ioLoop.commands.bytes.count - start)
        return queuedBytes(call)
    }

    func finish(_ call: ServerCall, _ status: GRPCStatus) {
        runOnIOThread(call) { $0.finish(call, status) }
        responded(call)
    }

    func queuedBytes(_ call: ServerCall) -> Int { streams[Int(call.slot)].submitted - streams[Int(call.slot)].sent }

    func notifyWritable(_ call: ServerCall) {
        guard awaitsResponse(call), !streams[Int(call.slot)].awaitsWritable else { return }
        streams[Int(call.slot)].awaitsWritable = true
        ioLoop.enqueue(call, .requestWritable(streams[Int(call.slot)].submitted))
    }

    func observe(_ call: ServerCall, _ observer: any CallCancellationObserver) { objects(call)?.observer = observer }

    func streamHandler(of call: ServerCall) -> (any StreamHandler)? { streams[Int(call.slot)].objects?.handler }

    // MARK: Messages in parts

    func setResponseSource(_ call: ServerCall, _ source: any LargeResponseSource) {
        objects(call)?.observer = source
        objects(call)?.source = source
    }

    func setRemainingLength(_ call: ServerCall, bytes: Int) {
        runOnIOThread(call) { $0.setRemainingLength(call, bytes: bytes) }
        notifyWritable(call)
    }

    func appendRemainder(_ call: ServerCall, _ make: (inout [UInt8]) throws(GRPCStatus) -> Bool) throws(GRPCStatus) {
        guard awaitsResponse(call) else { return }
        var chunk: [UInt8] = []
        let isLast = try make(&chunk)
        runOnIOThread(call, bytes: chunk.count) { [chunk] server in
            // `appendRemainder` only rethrows the closure's errors, and this closure never throws.
            try? server.appendRemainder(call) { (output) throws(GRPCStatus) in
                output += chunk
                return isLast
            }
        }
        if isLast { responded(call) } else { queued(call, chunk.count, isPart: true) }
    }

    func beginMessage(_ call: ServerCall, rest: Int, _ encode: (inout [UInt8]) -> Void) {
        var part: [UInt8] = []
        encode(&part)
        runOnIOThread(call, bytes: part.count) { [part] server in server.beginMessage(call, rest: rest) { $0 += part } }
        queued(call, GRPCFraming.headerSize + part.count, isPart: true)
    }

    func sendRemainder(_ call: ServerCall, _ part: RawSpan) {
        let part = [UInt8](part)
        runOnIOThread(call, bytes: part.count) { $0.sendRemainder(call, part.rawSpan) }
        queued(call, part.count, isPart: true)
    }

    // MARK: Plain HTTP

    func respond(_ call: ServerCall, status: Int, headers: [(name: String, value: String)], body: [UInt8]) {
        runOnIOThread(call, bytes: body.count) { $0.respond(call, status: status, headers: headers, body: body) }
        responded(call)
    }

    func startChunks(_ call: ServerCall, status: Int, headers: [(name: String, value: String)]) {
        runOnIOThread(call) { $0.startChunks(call, status: status, headers: headers) }
    }

    func sendChunk(_ call: ServerCall, _ bytes: [UInt8]) -> Int? {
        guard awaitsResponse(call) else { return nil }
        runOnIOThread(call, bytes: bytes.count) { $0.sendChunk(call, bytes) }
        queued(call, bytes.count)
        return queuedBytes(call)
    }

    func endChunks(_ call: ServerCall) {
        runOnIOThread(call) { $0.endChunks(call) }
        responded(call)
    }

    func abort(_ call: ServerCall) {
        runOnIOThread(call) { $0.abort(call) }
        responded(call)
    }

    // MARK: The connection

    func drain(_ status: GRPCStatus, isFinal: Bool) { withConnection { $0.drain(status, isFinal: isFinal) } }

    func evict() {
        isEvicted = true
        withConnection { $0.evict() }
    }

    func close() { withConnection { $0.close() } }

    /// Runs `body` on the I/O thread. The index is safe to use: it is not reused until that thread has reported the connection closed.
    private func withConnection(_ body: @escaping @Sendable (ServerConnection) -> Void) {
        ioLoop.enqueueTask { [index] in $0.server.connections.local(index).map(body) }
    }

    private func runOnIOThread(_ call: ServerCall, bytes: Int = 0, _ body: @escaping @Sendable (HTTPServer) -> Void) {
        if awaitsResponse(call) { ioLoop.enqueueTask(bytes: bytes) { body($0.server) } }
    }

    private func queued(_ call: ServerCall, _ bytes: Int, isPart: Bool = false) {
        streams[Int(call.slot)].submitted += bytes
        if isPart || queuedBytes(call) > server.limits.highWater { notifyWritable(call) }
        ioLoop.sendIfLarge()
    }

    private func responded(_ call: ServerCall) {
        streams[Int(call.slot)].isResponseComplete = true
        // Move the objects out first, because a handler may call the server from its deinit.
        let objects = streams[Int(call.slot)].objects.take()
        withExtendedLifetime(objects) { ioLoop.sendIfLarge() }
    }
}
