// The state of one HTTP/2 stream at the server. Streams are plain structs in slabs. Once a slot's buffers have grown, a unary
// request needs no dictionary, no reference counting and no allocation.

import Primitives

/// Only the session's thread touches the fields, through `ServerSession.withStream`.
@usableFromInline
package struct ServerStream {
    package internal(set) var streamID: Int32 = 0
    /// Unique within the session. It distinguishes the stream from earlier ones in the same slot.
    package internal(set) var serial: UInt64 = 0
    package internal(set) var isOpen = false
    /// The peer has ended its side of the stream (END_STREAM).
    package internal(set) var remoteEnded = false

    // The head of the request: all fields in the order of arrival, including pseudo-headers.
    package internal(set) var head = HeaderFieldList()
    /// The parsed request headers. Other modules read its fields directly, because getters on `ServerStream` would make the compiler copy
    /// the whole stream several times per call.
    package internal(set) var parsedHead = ParsedRequestHead()
    /// The kilobytes charged to the memory budget for a large head.
    var headKilobytes = 0
    /// The head was valid, and the owner has been notified of the request.
    var isStarted = false
    var bodyBytes = 0

    // Flow-control state in both directions. Bytes that the owner has processed are credited to the peer in batches.
    var received: Int32 = 0
    var consumed: Int32 = 0
    /// Additional window for the large message that is arriving (`ServerSession.admitLargeMessage`).
    var credit: Int32 = 0
    /// While a large message arrives, processed bytes are not returned to the window.
    package internal(set) var keepsWindow = false
    /// The stream's flow-control window for sending. It can become negative if the peer lowers INITIAL_WINDOW_SIZE.
    var sendWindow = 0

    // The send queue that the stream is in, and its neighbours there.
    var sendQueue = SendQueueKind.notQueued
    var previous: Int32 = -1
    var next: Int32 = -1

    enum SendQueueKind { case notQueued, readyToSend, blockedOnConnection }

    /// State for the session's owner: the handler's index, its progress, the call's deadline, and an attached object.
    package var route: Int32 = -1
    package var tag: UInt64 = 0
    package var deadline: UInt64 = 0
    package var object: AnyObject?

    /// The bytes reserved for a large incoming message.
    package var reservedBytes = 0
    /// The buffered part of an incomplete message, and the time since which it has been incomplete.
    package var inbound: [UInt8] = []
    package var arrivingSince: UInt64 = 0

    // The response body. The bytes from `outboundStart` on have not been sent yet.
    package var outbound: [UInt8] = []
    var outboundStart = 0
    /// This stream's share of the session's `queuedBytes`.
    var counted = 0
    /// The owner sets this before it queues anything, for a stream that its client may leave unread for long.
    package var isStreaming = false
    package internal(set) var headSent = false
    /// The response head, until it is sent.
    var pendingHead = PendingHead.none
    var headBlock: [UInt8] = []

    enum PendingHead {
        case none
        /// The head of a successful gRPC response.
        case grpc
        /// The head is in `headBlock`.
        case block
        /// The head is in `headBlock` and is the whole response.
        case onlyBlock
    }

    /// The trailers that end the stream after the body; nil until the response is complete.
    package var trailers: Trailers?
    /// The owner has paused because the queue is long, and wants a callback when it has drained.
    package var wantsWritable = false

    package enum Trailers {
        /// grpc-status 0.
        case ok
        case status(code: UInt32, message: String)
        /// There are no trailers. The body ends the stream, as in plain HTTP.
        case none
    }

    /// The number of body bytes that have not been sent yet.
    package var queuedBytes: Int { outbound.count - outboundStart }

    package var method: ArraySlice<UInt8> { slice(parsedHead.method) }
    package var path: ArraySlice<UInt8> { slice(parsedHead.path) }
    package var authority: ArraySlice<UInt8> { slice(parsedHead.authority) }
    package var contentType: ArraySlice<UInt8> { slice(parsedHead.contentType) }
    package var timeout: ArraySlice<UInt8> { slice(parsedHead.timeout) }
    package var encoding: ArraySlice<UInt8> { slice(parsedHead.encoding) }

    private func slice(_ range: Range<Int32>) -> ArraySlice<UInt8> {
        head.bytes[Int(range.lowerBound)..<Int(range.upperBound)]
    }

    /// The value of a request header, by its lower-case name.
    package func field(_ name: StaticString) -> [UInt8]? { head[name] }

    /// All fields except the pseudo-headers.
    package func forEachField(_ body: (_ name: ArraySlice<UInt8>, _ value: ArraySlice<UInt8>) -> Void) {
        head.forEach { name, value in
            if name.first != 0x3a { body(name, value) }
        }
    }

    /// Whether the body length equals content-length or, before the end, does not exceed it.
    func matchesContentLength(ended: Bool) -> Bool {
        parsedHead.announcedBytes < 0 || (ended ? bodyBytes == parsedHead.announcedBytes : bodyBytes <= parsedHead.announcedBytes)
    }

    /// Prepares the slot for another stream. Only small buffers are kept.
    mutating func reset() {
        isOpen = false
        remoteEnded = false
        isStarted = false
        bodyBytes = 0
        received = 0
        consumed = 0
        credit = 0
        keepsWindow = false
        reservedBytes = 0
        route = -1
        tag = 0
        deadline = 0
        arrivingSince = 0
        if object != nil { object = nil }
        if !inbound.isEmpty { inbound.removeAll(keepingCapacity: inbound.capacity <= 4096) }
        if !outbound.isEmpty { outbound.removeAll(keepingCapacity: outbound.capacity <= 4096) }
        outboundStart = 0
        counted = 0
        isStreaming = false
        headSent = false
        pendingHead = .none
        if !headBlock.isEmpty { headBlock.removeAll(keepingCapacity: headBlock.capacity <= 4096) }
        if trailers != nil { trailers = nil }
        wantsWritable = false
    }
}
