// The state of one HTTP/2 stream at the client.

import Primitives

package struct ClientStream {
    package var streamID: Int32 = 0
    /// Unique within the session. It distinguishes the stream from earlier ones in the same slot.
    package var serial: UInt64 = 0
    package var isOpen = false

    // The response's headers and trailers. They are stored together, because a call that fails early sends its status in the headers.
    package var httpStatus = 0
    package var grpcStatus: [UInt8] = []
    package var grpcMessage: [UInt8] = []
    package var contentType: [UInt8] = []
    package var fields = HeaderFieldList()
    var headBytes = 0
    package internal(set) var headSeen = false
    /// The peer has ended its side of the stream (END_STREAM).
    package internal(set) var remoteEnded = false

    /// A value for the owner's own use.
    package var tag: UInt64 = 0
    package var object: AnyObject?
    /// The bytes of a message that has not arrived completely.
    package var inbound: [UInt8] = []

    // The request body. The bytes from `outboundStart` on have not been sent yet.
    package var outbound: [UInt8] = []
    var outboundStart = 0
    /// Nothing more will be added to `outbound`.
    package var bodyComplete = false
    var waitsForBody = false

    package var queuedBytes: Int { outbound.count - outboundStart }

    mutating func reset() {
        isOpen = false
        httpStatus = 0
        grpcStatus.removeAll(keepingCapacity: true)
        grpcMessage.removeAll(keepingCapacity: grpcMessage.capacity <= 4096)
        contentType.removeAll(keepingCapacity: true)
        fields.removeAll()
        headBytes = 0
        headSeen = false
        remoteEnded = false
        tag = 0
        object = nil
        inbound.removeAll(keepingCapacity: inbound.capacity <= 4096)
        outbound.removeAll(keepingCapacity: outbound.capacity <= 4096)
        outboundStart = 0
        bodyComplete = false
        waitsForBody = false
    }
}
