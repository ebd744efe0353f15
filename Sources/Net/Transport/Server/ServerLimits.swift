/// The size limits of an `HTTPServer` in bytes, and its timeouts in nanoseconds.
package struct ServerLimits: Sendable {
    package var messageBytesMax = 2_097_152
    package var maxConcurrentStreams: UInt32 = .max
    package var connectionsMax = 100_000
    /// Each connection's timeouts are checked once a second, for at most this many connections per loop iteration.
    package var timeoutChecksPerIteration = 500
    /// The shortest time between two pings of a client. More frequent ones end the connection with too_many_pings.
    package var pingIntervalMin: UInt64 = 5_000_000_000
    package var keepaliveInterval: UInt64 = 7_200_000_000_000
    package var keepaliveTimeout: UInt64 = 20_000_000_000
    /// The time allowed for the first bytes, for a TLS handshake, and for the head of a request.
    package var headTimeout: UInt64 = 30_000_000_000
    /// If more than this many response bytes are waiting for the peer, the server stops reading its requests.
    package var backlogMax = 1 << 20
    package var bodyBytesMax = 8 << 20
    /// How many bytes of incomplete messages and bodies all connections of the loop may hold together.
    package var unfinishedBytesMax = 256 << 20
    /// The limit on incomplete messages and bodies per connection. It is raised if the maximum message size requires it.
    package var unfinishedBytesPerConnectionMax = 48 << 20
    /// The total size of the large messages that one connection may send concurrently. A single message may exceed it.
    package var largeMessagesMax = 24 << 20
    /// While a connection has more unread bytes in the responses of unary calls, its ranges are refused.
    package var unreadResponsesMax = 64 << 20
    /// The limit for response bytes that clients have not read, across all connections of the loop.
    package var unsentBytesMax = 512 << 20
    /// The base timeout for receiving a whole message or body. It is extended by a second for each 16 KiB received.
    package var arrivalTimeout: UInt64 = 60_000_000_000
    /// The metadata that handlers of gRPC calls read, in lower case; nil for all. Other metadata in a large head is dropped.
    package var metadataRead: [String]?
    /// A stream that queues more than this is notified when its queue has drained (`StreamHandler.writable`).
    package var highWater = 64 * 1024
    /// How long a partially sent response may continue after its deadline. Clients normally cancel such calls themselves.
    package var lateResponseTimeout: UInt64 = 1_000_000_000
    /// How long an idle HTTP/1.1 connection is kept; zero for no limit.
    package var idleTimeout: UInt64 = 0
    /// A peer that reads none of its waiting bytes for this long is disconnected; zero for never.
    package var writeTimeout: UInt64 = 0

    package init() {}

    /// The limit on incomplete request data per connection. It scales with the maximum message size, so that such a message fits.
    var connectionUnfinishedBytesLimit: Int { max(unfinishedBytesPerConnectionMax, min(2 * messageBytesMax, unfinishedBytesMax / 2)) }

    /// The time limit for receiving a message or body, given the number of bytes received so far.
    func arrivalTime(_ bytes: Int) -> UInt64 { arrivalTimeout + UInt64(bytes >> 14) * 1_000_000_000 }
}
