// The call counters of one loop, and the observers of its calls.

import GRPC
import Linux
import Primitives

/// The call counters of one method, for metrics. They cost two increments per call.
package struct CallCounts: Sendable {
    package var started: UInt64 = 0
    package var succeeded: UInt64 = 0
    /// Counts only the messages of streams, because a unary call has exactly one each way.
    package var streamReceived: UInt64 = 0
    package var streamSent: UInt64 = 0
}

package struct TrafficTotals: Sendable {
    /// The call counters, indexed by method.
    package var calls: [CallCounts] = []
    /// The bytes of gRPC messages, without their framing.
    package var receivedBytes: UInt64 = 0
    package var sentBytes: UInt64 = 0

    mutating func add(_ part: TrafficTotals) {
        invariant(part.calls.count <= calls.count, "an I/O thread has a method that the main thread lacks")
        receivedBytes += part.receivedBytes
        sentBytes += part.sentBytes
        for (method, counts) in part.calls.enumerated() {
            calls[method].started += counts.started
            calls[method].succeeded += counts.succeeded
            calls[method].streamReceived += counts.streamReceived
            calls[method].streamSent += counts.streamSent
        }
    }
}

final class CallMetrics {
    private(set) var totals = TrafficTotals()
    var observeDuration: ((_ method: Int32, _ nanoseconds: UInt64) -> Void)?
    var observeFailure: ((_ method: Int32, _ code: GRPCCode) -> Void)?
    /// The start time of each open call. Recorded only if `observeDuration` is set.
    private var starts: [UInt64: UInt64] = [:]

    func reserve(methods: Int) {
        if methods > totals.calls.count { totals.calls += repeatElement(CallCounts(), count: methods - totals.calls.count) }
    }

    @inline(__always)
    func started(_ method: Int32, serial: UInt64) {
        if Int(method) >= totals.calls.count { reserve(methods: Int(method) + 1) }
        totals.calls[Int(method)].started &+= 1
        if observeDuration != nil { starts[serial] = Clock.monotonic() }
    }

    @inline(__always)
    func received(_ bytes: Int, by method: Int32, isStream: Bool) {
        totals.receivedBytes &+= UInt64(bytes)
        if isStream { totals.calls[Int(method)].streamReceived &+= 1 }
    }

    @inline(__always)
    func sent(_ bytes: Int, by method: Int32, isStream: Bool) {
        totals.sentBytes &+= UInt64(bytes)
        if isStream, method >= 0 { totals.calls[Int(method)].streamSent &+= 1 }
    }

    /// A negative `method` stands for a request without a gRPC handler, which is not counted.
    @inline(__always)
    func ended(_ method: Int32, serial: UInt64, _ code: GRPCCode) {
        guard method >= 0 else { return }
        if code == .ok { totals.calls[Int(method)].succeeded &+= 1 } else { observeFailure?(method, code) }
        if let observeDuration, let start = starts.removeValue(forKey: serial) { observeDuration(method, Clock.monotonic() - start) }
    }
}
