// The thread-safe interface through which tasks submit calls to the client's event loop and receive the results.

import GRPC
import Linux
import Primitives
import Synchronization
import TLS

final class ClientTransport: Sendable {
    let configuration: ClientConfiguration
    private let bridge: EventLoopBridge
    private let pool: EventLoopBound<ConnectionPool>
    private let nextID = Atomic<UInt64>(1)

    /// Fails when the certificates cannot be used, or when the process has no descriptors left.
    init(_ configuration: ClientConfiguration) throws(ClientError) {
        self.configuration = configuration
        let endpoints = configuration.endpoints.map { Endpoint($0) }
        var tls: TLSContext?
        do {
            if configuration.tls != nil || endpoints.contains(where: { $0.isSecure == true }) {
                tls = try TLSContext(configuration.forTLS)
            }
        } catch {
            throw ClientError(code: .invalidArgument, message: "\(error)")
        }
        let loop: EventLoop
        do {
            loop = try EventLoop()
        } catch {
            throw ClientError(code: .resourceExhausted, message: "\(error)")
        }
        bridge = EventLoopBridge(loop.mailbox)
        pool = EventLoopBound(ConnectionPool(loop: loop, configuration, tls: tls))
        // The thread owns the pool and the loop. This object only passes work to them.
        BackgroundThread(name: "covey-client") { [pool] in pool.value.loop.run() }.detach()
    }

    deinit { close() }

    /// Ends every call. No new calls are possible afterwards.
    func close() {
        _ = bridge.close { [pool] in
            pool.value.close()
            pool.value.loop.stop()
        }
    }

    func setEndpoints(_ endpoints: [String]) {
        // The result is ignored, because a closed client has no endpoints to change.
        _ = bridge.post { [pool] in pool.value.setEndpoints(endpoints) }
    }

    /// The last error of an endpoint that is not connected; empty if there is none.
    func lastConnectionError() async -> String {
        await withCheckedContinuation { continuation in
            if !bridge.post({ [pool] in continuation.resume(returning: pool.value.lastError) }) { continuation.resume(returning: "") }
        }
    }

    // MARK: Unary

    /// Makes a single attempt. The response bytes are valid only if the status is OK.
    func unary(_ request: CallRequest) async -> (CallResult, [UInt8]) {
        let id = nextID.wrappingAdd(1, ordering: .relaxed).oldValue
        let cancelled = CancelFlag()
        return await withTaskCancellationHandler {
            await withCheckedContinuation { continuation in
                let posted = bridge.post { [pool] in
                    let sink = UnaryResponseCollector(continuation)
                    if cancelled.isSet { return sink.ended(CallResult(status: EtcdError.contextCanceled, isLocal: true)) }
                    pool.value.submit(id, request, sink)
                }
                if !posted { continuation.resume(returning: (CallResult(status: ClientError.closed.status, isLocal: true), [])) }
            }
        } onCancel: {
            cancelled.set()
            cancel(id)
        }
    }

    // MARK: Streams

    func open(_ request: CallRequest) -> AsyncStreamBridge {
        let id = nextID.wrappingAdd(1, ordering: .relaxed).oldValue
        let pipe = AsyncStreamBridge(id: id, transport: self)
        let posted = bridge.post { [pool] in pool.value.submit(id, request, StreamResponseSink(pipe)) }
        if !posted { pipe.ended(CallResult(status: ClientError.closed.status, isLocal: true)) }
        return pipe
    }

    // The functions below ignore the result of `post`: it fails only after `close`, which has already ended every call.

    func cancel(_ id: UInt64) {
        _ = bridge.post { [pool] in pool.value.cancel(id) }
    }

    func withCall(_ id: UInt64, _ body: @escaping @Sendable (PendingCall?) -> Void) {
        _ = bridge.post { [pool] in body(pool.value.call(id)) }
    }
}

extension ClientConfiguration {
    var forTLS: TLSConfiguration {
        let files = tls ?? TLS()
        var wanted = TLSConfiguration.client(
            trustedCA: files.trustedCA, certificate: files.certificate, key: files.key,
            insecureSkipVerify: files.insecureSkipVerify)
        wanted.serverName = files.serverName
        wanted.indicatedName = files.indicatedName
        return wanted
    }
}

/// Remembers that a task was cancelled before its call began.
final class CancelFlag: Sendable {
    private let flag = Atomic(false)
    var isSet: Bool { flag.load(ordering: .acquiring) }
    func set() { flag.store(true, ordering: .releasing) }
}

/// Collects the single response of a unary call.
private final class UnaryResponseCollector: CallResponseSink {
    private let continuation: CheckedContinuation<(CallResult, [UInt8]), Never>
    private var response: [UInt8]?
    private var tooMany = false

    init(_ continuation: CheckedContinuation<(CallResult, [UInt8]), Never>) { self.continuation = continuation }

    func message(_ bytes: RawSpan, of call: PendingCall) {
        if response != nil { tooMany = true } else { response = [UInt8](bytes) }
    }

    func sendQueueChanged(_ bytes: Int) {}

    func ended(_ result: CallResult) {
        var result = result
        if result.status.isOK && (response == nil || tooMany) {
            let what = tooMany ? "more than one message" : "no message"
            result.status = GRPCStatus(.internal, "cardinality violation: \(what) in the response to a unary call")
        }
        continuation.resume(returning: (result, response ?? []))
    }
}
