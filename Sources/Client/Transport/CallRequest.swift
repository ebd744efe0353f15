// One attempt of a call and its result, as passed between tasks and the event loop. A proxy on the same loop also uses these types.

import GRPC
import Linux

package struct CallRequest: Sendable {
    package var path: String
    /// The single request message, already framed. Nil for a stream whose messages follow later.
    package var message: [UInt8]?
    package var metadata: [(name: String, value: [UInt8])] = []
    package var deadline = Deadline.never
    /// The endpoint to which the call is pinned, if any. It need not be in the client's configuration.
    var endpoint: String?
    /// The index of the `EndpointConnection` on which the previous attempt failed. Other endpoints are preferred.
    package var avoiding: Int?

    package init(path: String, message: [UInt8]? = nil) {
        self.path = path
        self.message = message
    }
}

package struct CallResult: Sendable {
    package var status: GRPCStatus
    /// The server has certainly not started the call.
    var notProcessed = false
    /// The failure is local: the call was cancelled, timed out or had no connection.
    var isLocal = false
    /// The index of the `EndpointConnection` that the attempt used.
    package var link: Int?
    var endpoint = ""
    var detail = ""

    var error: ClientError { ClientError(status, detail: detail, endpoint: endpoint) }
}

/// A point in time on the monotonic clock.
package struct Deadline: Hashable, Comparable, Sendable {
    let nanoseconds: UInt64

    package init(nanoseconds: UInt64) { self.nanoseconds = nanoseconds }

    package static let never = Deadline(nanoseconds: .max)

    package static func after(_ duration: Duration?) -> Deadline {
        guard let duration else { return .never }
        let (sum, overflow) = Clock.monotonic().addingReportingOverflow(duration.nanoseconds)
        return overflow ? .never : Deadline(nanoseconds: sum)
    }

    package static func < (a: Deadline, b: Deadline) -> Bool { a.nanoseconds < b.nanoseconds }

    package var isNever: Bool { self == .never }
    package var hasPassed: Bool { remaining == 0 }

    /// The nanoseconds until the deadline; zero if it has passed.
    var remaining: UInt64 {
        let now = Clock.monotonic()
        return nanoseconds > now ? nanoseconds - now : 0
    }
}

extension Duration {
    /// Negative durations are clamped to zero, and very long ones to 292 years.
    package var nanoseconds: UInt64 {
        let (seconds, attoseconds) = components
        if seconds < 0 || attoseconds < 0 { return 0 }
        if seconds > Int64.max / 1_000_000_000 - 1 { return UInt64(Int64.max) }
        return UInt64(seconds) * 1_000_000_000 + UInt64(attoseconds) / 1_000_000_000
    }
}
