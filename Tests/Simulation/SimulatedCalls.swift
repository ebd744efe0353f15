// Calls from simulated clients. They enter the call pipeline, as those of every transport do.

import API
import GRPC
import Primitives
import Protobuf
import Replica
import Transport

extension SimulatedProcess {
    /// The credentials of a client with a certificate.
    static func caller(_ user: String = "root") -> Caller {
        var caller = Caller()
        caller.commonName = user
        return caller
    }

    func call(
        _ method: MethodDescriptor, _ request: Bytes, as caller: Caller = caller(), _ done: @escaping (Result<Bytes, GRPCStatus>) -> Void
    ) {
        var hasResponded = false
        let reply = Reply.body { [self] result in
            guard isAlive, let replica else { return }
            if exchange(&hasResponded, with: true) { world.fail("\(host.id) responds twice to \(method.path)") }
            if case .success = result { world.acknowledgedIndex = max(world.acknowledgedIndex, replica.state.appliedIndex) }
            if method.path == RPC.KV.deleteRange.path || method.path == RPC.KV.txn.path, result == .failure(EtcdError.compacted) {
                world.fail("\(host.id) reports a write as refused while it sends the response")
            }
            done(result)
        }
        api!.pipeline.call(method.path, caller, request.rawSpan, reply)
    }

    func call(_ method: MethodDescriptor, _ request: some WireMessage, as caller: Caller = caller()) {
        call(method, request.encoded(), as: caller) { _ in }
    }

    func call<Response: WireMessage>(_ method: MethodDescriptor, _ request: some WireMessage, onSuccess: @escaping (Response) -> Void) {
        call(method, request.encoded()) { if case .success(let bytes) = $0 { onSuccess(decode(bytes)) } }
    }
}

extension SimulatedCluster {
    /// Calls a member like a client with a deadline. `done` is called once; the member learns of a timeout a little later than the client.
    func call<Response: WireMessage>(
        _ id: MemberID, _ method: MethodDescriptor, _ request: some WireMessage, timeout: Microseconds,
        _ done: @escaping (Result<Response, GRPCStatus>) -> Void
    ) {
        var pending: Optional = done
        var cancel = {}
        call(id) { [self] server in
            var caller = SimulatedProcess.caller()
            let lifetime = server.api!.pipeline.makeLifetime(of: nil)
            caller.lifetime = lifetime
            cancel = { server.input { lifetime.cancel(EtcdError.contextDeadlineExceeded) } }
            server.call(method, request.encoded(), as: caller) { pending.take()?($0.map(decode)) }
            if pending == nil { schedule(at: now + draw(0...plan.delayMax), cancel) }
        }
        schedule(at: now + timeout) { [self] in
            guard let done = pending.take() else { return }
            schedule(at: now + draw(0...plan.delayMax), cancel)
            done(.failure(EtcdError.contextDeadlineExceeded))
        }
    }
}

private func decode<Response: WireMessage>(_ bytes: Bytes) -> Response {
    do { return try Response(decoding: bytes) } catch { FailureReporter.fail("an invalid \(Response.self): \(Hexadecimal.encode(bytes))") }
}

/// A streaming call whose client sometimes stops reading for a while.
final class SimulatedStream: StreamOutlet {
    let process: SimulatedProcess
    let connection: Int32
    private(set) var queuedBytes = 0
    private var handler: (any StreamHandler)?
    private let receive: (SimulatedStream, Bytes) -> Void
    private var message: Bytes = []
    private var missingBytes = 0
    private var isFinished = false

    init<Response: WireMessage>(
        _ process: SimulatedProcess, _ method: MethodDescriptor, _ receive: @escaping (SimulatedStream, Response) -> Void
    ) {
        (self.process, connection) = (process, Int32(process.world.draw(0...3)))
        self.receive = { receive($0, decode($1)) }
        process.streams.append(self)
        let opened = process.api!.pipeline.open(method.path, SimulatedProcess.caller(), self)
        if !isFinished { handler = opened }
    }

    var isOpen: Bool { handler != nil && process.isAlive }

    func write(_ request: some WireMessage, isLast: Bool = false) {
        let bytes = request.encoded()
        handler?.message(bytes.rawSpan)
        if isLast { handler?.halfClosed() }
    }

    func cancel() {
        handler?.cancelled()
        finish(.ok)
    }

    // MARK: - The server's side

    var chunkBytes: Int { process.world.plan.chunkWeight }

    func finish(_ status: GRPCStatus) {
        isFinished = true
        handler = nil
        process.streams.removeAll { $0 === self }
    }

    func send(_ encode: (inout Bytes) -> Void) -> Int? {
        begin(rest: 0, encode)
        return isOpen ? queuedBytes : nil
    }

    func begin(rest: Int, _ encode: (inout Bytes) -> Void) {
        if missingBytes != 0 { process.world.fail("\(process.host.id) begins a message in the middle of another") }
        encode(&message)
        missingBytes = rest
        deliverIfComplete()
    }

    func sendRemainder(_ part: RawSpan) {
        message.append(part)
        missingBytes -= part.byteCount
        deliverIfComplete()
    }

    func notifyWritable() { if queuedBytes == 0 { process.input { [self] in handler?.writable() } } }

    private func deliverIfComplete() {
        guard isOpen else { return }
        if missingBytes == 0 { receive(self, exchange(&message, with: [])) }
        guard queuedBytes == 0, process.world.isFaulty, process.world.random.chance(1, in: 30) else { return }
        queuedBytes = 8 << 20
        process.inBackground(after: process.world.draw(500...50_000)) { [self] in
            queuedBytes = 0
            notifyWritable()
        }
    }
}
