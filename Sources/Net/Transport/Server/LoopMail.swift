// What a server's loop and a further loop tell each other. Everything of a turn goes in one letter, with all bytes in one array, and
// wakes the other thread once. A small call costs one copy of its message each way, and no allocation.

import GRPC
import HTTP1
import HTTP2
import Linux

/// From a further loop to the server, in the order in which it happened. It does not change once it is posted.
final class LoopNews: @unchecked Sendable {
    /// Ranges are of `bytes`. A head is empty when the call has no metadata.
    enum What {
        case unary(route: Int32, deadline: UInt64, head: Range<Int>, message: Range<Int>)
        case stream(route: Int32, deadline: UInt64, head: Range<Int>)
        case message(Range<Int>)
        case halfClosed
        /// One of `requests`, with its head alone or whole.
        case http(Int, isWhole: Bool)
        /// So many bytes of the call's answers have left, in all. `hasRoom` answers `LoopOrders.What.askForRoom`.
        case sent(Int, hasRoom: Bool)
        /// The call is over, and not by an answer.
        case ended
        /// The last thing that is told of a connection.
        case closed
    }

    /// Items of one connection that follow each other.
    struct Run {
        let connection: Int32
        var items: Range<Int>
        /// Their memory.
        var bytes = 0
        /// What has gone over the connection's socket so far.
        var transferred: UInt64 = 0
    }

    var runs: [Run] = []
    var items: [(call: Call, what: What)] = []
    var bytes: [UInt8] = []
    var requests: [HTTPRequest] = []
}

/// From the server to a further loop, to be carried out in this order.
struct LoopOrders: Sendable {
    /// Ranges are of `bytes`.
    enum What {
        case reply(Range<Int>)
        case send(Range<Int>)
        /// Tell when the call's queue is short. So many bytes were ordered for it until now.
        case askForRoom(Int)
        /// The server has taken so many bytes of the connection's news.
        case taken(Int)
        /// One of `errands`: whatever is rare, or large enough for an allocation not to matter.
        case errand(Int)
    }

    var items: [(call: Call, what: What)] = []
    var bytes: [UInt8] = []
    var errands: [@Sendable (FurtherLoop) -> Void] = []
    var errandBytes = 0

    var weight: Int { bytes.count + errandBytes + items.count * LoopPost.itemBytes }
}

/// Where letters wait, and what bounds them.
final class LoopPost: Sendable {
    static let itemBytes = 64
    /// When so much news of a connection is not taken, or of a whole loop, sockets are not read.
    static let connectionAheadMax = 256 << 10
    static let loopAheadMax = 8 << 20
    /// When so many bytes of orders are not carried out, the server takes no calls of that loop.
    static let ordersAheadMax = 8 << 20

    /// For the observers of the server.
    enum Remark {
        case failure(Int32, GRPCCode)
        case duration(Int32, UInt64)
        case rejection(address: String, serverName: String, reason: String)
        case head(FieldList)
    }

    struct Content {
        var news: [LoopNews] = []
        var remarks: [Remark] = []
        /// Everything that the loop has counted, as of before its answers left.
        var totals = GRPCServer.Totals()
        var ordersAhead = 0
    }

    let content = Mutex(Content())
}

/// Gives an object to another thread. The giver keeps no reference, and neither does this once it is taken.
final class Handover<Value>: @unchecked Sendable {
    private var value: Value?

    init(_ value: Value) { self.value = value }

    func take() -> Value? { value.take() }
}
