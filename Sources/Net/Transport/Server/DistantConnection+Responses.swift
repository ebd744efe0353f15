// Responses for a connection on an I/O thread become commands to that thread. Small messages are encoded directly into the batch; large
// ones keep the array in which they were built.

import GRPC
import Primitives

extension DistantConnection: CallCarrier {
    func reply(_ call: Call, _ encode: (inout [UInt8]) -> Void) {
        guard isUnanswered(call) else { return }
        let start = door.orders.bytes.count
        encode(&door.orders.bytes)
        door.order(call, .reply(start..<door.orders.bytes.count))
        answered(call)
    }

    func replyOrFail(_ call: Call, _ encode: (inout [UInt8]) throws(GRPCStatus) -> Bool) {
        guard isUnanswered(call) else { return }
        let start = door.orders.bytes.count
        do throws(GRPCStatus) {
            if try encode(&door.orders.bytes) {
                door.order(call, .reply(start..<door.orders.bytes.count))
                return answered(call)
            }
        } catch {
            door.orders.bytes.removeSubrange(start...)
            return finish(call, error)
        }
        let beginning = Array(door.orders.bytes[start...])
        door.orders.bytes.removeSubrange(start...)
        streams[Int(call.slot)].ordered = GRPCFraming.headerSize + beginning.count
        errand(call, bytes: beginning.count) { server in
            server.replyOrFail(call, isLarge: true) { (output) throws(GRPCStatus) in
                output += beginning
                return false
            }
        }
    }

    func send(_ call: Call, _ encode: (inout [UInt8]) -> Void) {
        guard isUnanswered(call) else { return }
        let start = door.orders.bytes.count
        encode(&door.orders.bytes)
        door.order(call, .send(start..<door.orders.bytes.count))
        queued(call, GRPCFraming.headerSize + door.orders.bytes.count - start)
    }

    func finish(_ call: Call, _ status: GRPCStatus) {
        errand(call) { $0.finish(call, status) }
        answered(call)
    }

    func queuedBytes(_ call: Call) -> Int { streams[Int(call.slot)].ordered - streams[Int(call.slot)].sent }

    func notifyWritable(_ call: Call) {
        guard isUnanswered(call), !streams[Int(call.slot)].awaitsRoom else { return }
        streams[Int(call.slot)].awaitsRoom = true
        door.order(call, .askForRoom(streams[Int(call.slot)].ordered))
    }

    func observe(_ call: Call, _ observer: any CallObserver) { objects(call)?.observer = observer }

    func takeTransferred() -> UInt64 {
        defer { transferred.before = transferred.now }
        return transferred.now - transferred.before
    }

    // MARK: Messages in parts

    func follow(_ call: Call, _ source: any AnswerSource) {
        objects(call)?.observer = source
        objects(call)?.source = source
    }

    func announceRest(_ call: Call, bytes: Int) {
        errand(call) { $0.announceRest(call, bytes: bytes) }
        notifyWritable(call)
    }

    func appendRest(_ call: Call, _ make: (inout [UInt8]) throws(GRPCStatus) -> Bool) throws(GRPCStatus) {
        guard isUnanswered(call) else { return }
        var piece: [UInt8] = []
        let isLast = try make(&piece)
        errand(call, bytes: piece.count) { [piece] server in
            // Only the closure could fail.
            try? server.appendRest(call) { (output) throws(GRPCStatus) in
                output += piece
                return isLast
            }
        }
        if isLast { answered(call) } else { queued(call, piece.count, isPart: true) }
    }

    func begin(_ call: Call, rest: Int, _ encode: (inout [UInt8]) -> Void) {
        var part: [UInt8] = []
        encode(&part)
        errand(call, bytes: part.count) { [part] server in server.begin(call, rest: rest) { $0 += part } }
        queued(call, GRPCFraming.headerSize + part.count, isPart: true)
    }

    func sendRest(_ call: Call, _ part: RawSpan) {
        let part = [UInt8](part)
        errand(call, bytes: part.count) { $0.sendRest(call, part.rawSpan) }
        queued(call, part.count, isPart: true)
    }

    // MARK: Plain HTTP

    func respond(_ call: Call, status: Int, headers: [(name: String, value: String)], body: [UInt8]) {
        errand(call, bytes: body.count) { $0.respond(call, status: status, headers: headers, body: body) }
        answered(call)
    }

    func startPieces(_ call: Call, status: Int, headers: [(name: String, value: String)]) {
        errand(call) { $0.startPieces(call, status: status, headers: headers) }
    }

    func sendPiece(_ call: Call, _ bytes: [UInt8]) -> Int? {
        guard isUnanswered(call) else { return nil }
        errand(call, bytes: bytes.count) { $0.sendPiece(call, bytes) }
        queued(call, bytes.count)
        return queuedBytes(call)
    }

    func endPieces(_ call: Call) {
        errand(call) { $0.endPieces(call) }
        answered(call)
    }

    // MARK: The connection

    func announceDrain(_ status: GRPCStatus) { there { $0.announceDrain(status) } }
    func drain(_ status: GRPCStatus) { there { $0.drain(status) } }
    func giveWay() { there { $0.giveWay() } }
    func close() { there { $0.close() } }

    /// Runs `body` on the I/O thread. The index is safe to use: it is not reused until that thread has reported the connection closed.
    private func there(_ body: @escaping @Sendable (ServerConnection) -> Void) {
        door.errand { [index] in $0.server.connections[Int(index)].map(body) }
    }

    private func errand(_ call: Call, bytes: Int = 0, _ body: @escaping @Sendable (GRPCServer) -> Void) {
        if isUnanswered(call) { door.errand(bytes: bytes) { body($0.server) } }
    }

    private func queued(_ call: Call, _ bytes: Int, isPart: Bool = false) {
        streams[Int(call.slot)].ordered += bytes
        if isPart || queuedBytes(call) > server.limits.highWater { notifyWritable(call) }
        door.sendIfLarge()
    }

    private func answered(_ call: Call) {
        streams[Int(call.slot)].isAnswered = true
        // Move the objects out first, because a handler may call the server from its deinit.
        let objects = streams[Int(call.slot)].objects.take()
        withExtendedLifetime(objects) { door.sendIfLarge() }
    }
}
