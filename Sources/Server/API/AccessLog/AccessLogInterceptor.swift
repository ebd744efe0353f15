// Wraps the handlers of the methods that access keys, so that the access log records their calls.

import GRPC
import Primitives
import Protobuf
import Replica
import StateMachine
import Telemetry
import Transport

struct AccessLogInterceptor {
    private let member: Replica
    private let methods: MethodTable

    init(member: Replica, methods: MethodTable) {
        self.member = member
        self.methods = methods
    }

    /// Must run before the methods are registered with the transports.
    func install(_ log: AccessLog) {
        log.member = member
        member.responder.accessLog = log
        wrap(RPC.KV.range.path, .range, log, isRead: true) { $0.range($1) }
        wrap(RPC.KV.put.path, .put, log) { $0.put($1) }
        wrap(RPC.KV.deleteRange.path, .deleteRange, log) { $0.deleteRange($1) }
        wrap(RPC.KV.txn.path, .txn, log) { $0.txn($1) }
        wrap(RPC.Changes.read.path, .read, log, isRead: true) { keys, _ in keys.addEverything(.get) }
        wrap(stream: RPC.KV.rangeStream.path, .rangeStream, log) { message in
            (try? RangeRequest(decoding: message)).map { ($0.key, $0.rangeEnd) }
        }
        wrap(stream: RPC.Maintenance.snapshot.path, .snapshot, log, for: .administrator) { _ in ([0], [0]) }
        wrap(stream: RPC.Watch.watch.path, .watch, log) { message in
            guard case .createRequest(let create)? = (try? WatchRequest(decoding: message))?.requestUnion else { return nil }
            return (create.key.isEmpty ? [0] : create.key, create.rangeEnd)
        }
        if log.filter.writes { wrapLeases(log) }
    }

    private func wrap(
        _ path: String, _ method: AccessLogMethod, _ log: AccessLog, isRead: Bool = false,
        _ read: @escaping (inout AccessedKeys, RawSpan) -> Void
    ) {
        guard let serve = methods.unary[path] else { unreachable("no method \(path)") }
        methods.replace(path) { caller, message, reply in
            // The server's internal calls are not logged.
            if caller.isInternal { return serve(caller, message, reply) }
            let byteCount = isRead ? 0 : message.byteCount
            guard let note = log.beginRecord(method, caller, byteCount: byteCount, { read(&$0, message) }) else {
                return serve(caller, message, reply)
            }
            if case .call(let call) = reply { return serve(caller, message, .logged(call, note)) }
            serve(caller, message, .intercepted(AccessLoggedCall(log, note, reply)))
        }
    }

    // MARK: Leases

    /// Records the keys deleted because their lease was revoked or expired.
    private func wrapLeases(_ log: AccessLog) {
        let revoke = RPC.Lease.leaseRevoke.path
        guard let serve = methods.unary[revoke] else { unreachable("no method \(revoke)") }
        methods.replace(revoke) { caller, message, reply in
            guard let note = log.beginRecord(.leaseRevoke, caller, isEarly: true) else { return serve(caller, message, reply) }
            serve(caller, message, .intercepted(AccessLoggedCall(log, note, reply)))
        }
        member.leases.makeExpiryReply = {
            log.beginRecord(.leaseExpired, .internalCaller, isEarly: true).map {
                .intercepted(AccessLoggedCall(log, $0, .discard))
            } ?? .discard
        }
    }

    // MARK: Streams

    /// Records each request on a stream when it arrives, and whether it was authorized. Response bytes are not counted.
    private func wrap(
        stream path: String, _ method: AccessLogMethod, _ log: AccessLog, for admission: MethodTable.RequiredRole = .user,
        _ read: @escaping (RawSpan) -> (key: Bytes, end: Bytes)?
    ) {
        guard log.filter.reads, let open = methods.streams[path] else { return }
        methods.replace(stream: path) { [member] caller, outlet in
            AccessLoggedStream(open(caller, outlet)) { message in
                guard !caller.isInternal, let range = read(message) else { return }
                guard let note = log.beginRecord(method, caller, { $0.add(.get, range.key.rawSpan, range.end.rawSpan) }) else {
                    return
                }
                do throws(GRPCStatus) {
                    let identity = try member.state.identify(caller)
                    try member.state.auth.check(identity, .read, key: range.key, rangeEnd: range.end)
                    if admission == .administrator { try member.state.auth.checkAdmin(identity) }
                    log.end(note, responseBytes: 0)
                } catch { log.end(note, responseBytes: 0, error) }
            }
        }
    }
}

private final class AccessLoggedStream: StreamHandler {
    private let stream: any StreamHandler
    private let record: (RawSpan) -> Void

    init(_ stream: any StreamHandler, _ onMessage: @escaping (RawSpan) -> Void) {
        self.stream = stream
        self.record = onMessage
    }

    func message(_ message: RawSpan) {
        record(message)
        stream.message(message)
    }

    func halfClosed() { stream.halfClosed() }
    func cancelled() { stream.cancelled() }
    func writable() { stream.writable() }
}
