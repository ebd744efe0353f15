// Maps gRPC method paths to handlers. The table is filled at startup and is read-only while serving.
//
//     router.unary("/etcdserverpb.KV/Put") { context, message in ... server.reply(context.call) { response.append(to: &$0) } }
//     router.stream("/etcdserverpb.Watch/Watch") { context in WatchStream(...) }
//
// A unary handler gets the whole message, borrowed from the receive buffer, and responds immediately or later. Server-streaming and
// bidirectional calls both have a handler object that lives as long as the call.

import GRPC
import HTTP1
import Primitives

package final class GRPCRouter {
    package typealias Unary = (CallContext, RawSpan) -> Void
    package typealias Open = (CallContext) -> any StreamHandler
    package typealias HTTP = (HTTPRequest, ServerCall, PeerIdentity) -> Void

    enum Handler {
        case unary(Unary)
        case stream(Open)
    }

    private(set) var handlers: [(path: String, handler: Handler)] = []
    private var pathBytes: [[UInt8]] = []
    /// An open-addressing hash table of indices into `handlers`; -1 marks an empty bucket. Its size is a power of two, and it is at most
    /// half full.
    private var buckets = [Int32](repeating: -1, count: 16)
    private var services: Set<String> = []
    /// Handles plain HTTP, that is, every request that is not gRPC.
    package var http: HTTP?

    /// Called when the head of an HTTP/1.1 request has arrived. Return a receiver to stream the body, or nil to have the request buffered
    /// for `http`. If the closure responds immediately, the body is not read and the connection closes.
    package var httpBodies: ((HTTPRequest, ServerCall, PeerIdentity) -> (any HTTPBodyReceiver)?)?

    package init() {}

    package func unary(_ path: String, _ handler: @escaping Unary) { add(path, .unary(handler)) }

    package func stream(_ path: String, _ open: @escaping Open) { add(path, .stream(open)) }

    private func add(_ path: String, _ handler: Handler) {
        let bytes = Array(path.utf8)
        invariant(find(bytes.rawSpan) == nil, "two handlers for \(path)")
        handlers.append((path, handler))
        pathBytes.append(bytes)
        services.insert(String(path.dropFirst().prefix { $0 != "/" }))
        if handlers.count * 2 > buckets.count {
            buckets = [Int32](repeating: -1, count: buckets.count * 2)
            for i in handlers.indices { place(Int32(i)) }
        } else {
            place(Int32(handlers.count - 1))
        }
    }

    private func place(_ index: Int32) {
        let path = pathBytes[Int(index)]
        var at = hash(path.rawSpan)
        while buckets[at] >= 0 { at = (at + 1) & (buckets.count - 1) }
        buckets[at] = index
    }

    /// Returns the index of the handler for `path`. The custom table takes a few nanoseconds per call; a `Dictionary` would take a hundred.
    func find(_ path: RawSpan) -> Int32? {
        var at = hash(path)
        while true {
            let index = buckets[at]
            if index < 0 { return nil }
            let candidate = pathBytes[Int(index)]
            if candidate.rawSpan.elementsEqual(path) { return index }
            at = (at + 1) & (buckets.count - 1)
        }
    }

    /// The last sixteen bytes are enough to distinguish methods. Clients cannot cause collisions, because the table contains only
    /// our own paths.
    private func hash(_ path: RawSpan) -> Int {
        let count = path.byteCount
        guard count >= 16 else { return count & (buckets.count - 1) }
        let front = path.eightBytes(at: count - 16) ^ UInt64(count)
        let hash = front &* 0x9E37_79B9_7F4A_7C15 ^ path.eightBytes(at: count - 8) &* 0xC2B2_AE3D_27D4_EB4F
        return Int((hash ^ hash >> 32) >> 8 & UInt64(buckets.count - 1))
    }

    /// The paths of all methods, for metrics.
    package var paths: [String] { handlers.map(\.path) }

    /// The status for a call to a path without a handler.
    func unknown(_ path: [UInt8]) -> GRPCStatus {
        let text = String(decoding: path, as: UTF8.self)
        let parts = text.dropFirst().split(separator: "/", maxSplits: 1, omittingEmptySubsequences: false)
        guard parts.count == 2 else { return GRPCStatus(.unimplemented, "malformed method name: \"\(text)\"") }
        return services.contains(String(parts[0]))
            ? EtcdError.unknownMethod(String(parts[1]), of: String(parts[0]))
            : EtcdError.unknownService(String(parts[0]))
    }
}
