// The messages between the main server and an I/O thread. All messages of one loop iteration form one batch, with all bytes in one array,
// and wake the other thread once. A small call costs one copy of its message each way, and no allocation.

import GRPC
import HTTP1
import HTTP2
import Linux

/// A batch of events from an I/O thread to the main server, in order.
/// Sendable: the I/O thread replaces its batch when it posts it, and the main thread only reads it.
final class IOEventBatch: @unchecked Sendable {
    /// The type of an event. Ranges are offsets into `bytes`. `head` holds the call's metadata, and is empty if it has none.
    enum Kind {
        case unary(route: Int32, deadline: UInt64, head: Range<Int>, message: Range<Int>)
        case stream(route: Int32, deadline: UInt64, head: Range<Int>)
        case message(Range<Int>)
        case halfClosed
        /// A plain HTTP request, by its index in `requests`. Unless `isWhole` is set, only its head has arrived.
        case http(Int, isWhole: Bool)
        /// The total response bytes sent for the call. `hasRoom` is true if this is the writable notification that was requested.
        case sent(Int, hasRoom: Bool)
        /// The call ended without a response from the main server.
        case ended
        /// The connection has closed. This is its last event.
        case closed
    }

    /// A range of consecutive events in the batch that belong to one connection.
    struct ConnectionEvents {
        let connection: Int32
        var items: Range<Int>
        /// The memory used by these items.
        var bytes = 0
    }

    var runs: [ConnectionEvents] = []
    var items: [(call: ServerCall, what: Kind)] = []
    var bytes: [UInt8] = []
    var requests: [HTTPRequest] = []
}

/// A batch of commands from the main server to an I/O thread, to be executed in order.
struct IOCommandBatch: Sendable {
    /// The type of a command. Ranges are offsets into `bytes`.
    enum Kind {
        case reply(Range<Int>)
        case send(Range<Int>)
        /// Requests a notification when the call's queue is short. The value is the total bytes submitted for the call so far.
        case requestWritable(Int)
        /// Acknowledges that the main server has processed this many bytes of the connection's events.
        case acknowledged(Int)
        /// An index into `tasks`: closures for commands that are rare, or so large that an allocation does not matter.
        case task(Int)
    }

    var items: [(call: ServerCall, what: Kind)] = []
    var bytes: [UInt8] = []
    var tasks: [@Sendable (IOLoop) -> Void] = []
    var taskBytes = 0

    var weight: Int { bytes.count + taskBytes + items.count * IOLoopChannel.itemBytes }
}

/// The queue shared by the main server and one I/O thread, and its backpressure limits.
final class IOLoopChannel: Sendable {
    static let itemBytes = 64
    /// Sockets are not read while the unprocessed events of a connection, or of a whole I/O thread, exceed these sizes.
    static let connectionPendingMax = 256 << 10
    static let loopPendingMax = 8 << 20
    /// The main server dispatches no calls from an I/O thread while its unexecuted commands exceed this size.
    static let pendingCommandBytesMax = 8 << 20

    /// An event for the main server's observers.
    enum MetricsEvent {
        case failure(Int32, GRPCCode)
        case duration(Int32, UInt64)
        case rejection(address: String, serverName: String, reason: String)
        case head(HeaderFieldList)

        /// These events count against `loopPendingMax` too, because an I/O thread goes on serving reads while the main thread is blocked.
        var weight: Int { if case .head(let head) = self { itemBytes + head.byteCount } else { itemBytes } }
    }

    struct SharedState {
        var events: [IOEventBatch] = []
        var metricsEvents: [MetricsEvent] = []
        /// The I/O thread's counters, published before the corresponding responses are flushed.
        var totals = TrafficTotals()
        var pendingCommandBytes = 0
    }

    let content = Mutex(SharedState())
}
