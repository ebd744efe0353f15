// How many RPCs a member has handled and how many failed on the server side, from metrics that every etcd version has.

package struct RPCCallCounts: Sendable, Equatable {
    package var calls: UInt64 = 0
    package var failures: UInt64 = 0

    private static let family = "grpc_server_handled_total{"
    /// Errors that are the member's own fault. Mistakes of clients and calls that they cancel do not count.
    private static let faults = ["Unknown", "DeadlineExceeded", "Internal", "Unavailable", "DataLoss"].map { "grpc_code=\"\($0)\"" }

    package init(page: String) {
        for line in page.split(separator: "\n") where line.hasPrefix(Self.family) {
            guard let text = line.split(separator: " ").last, let count = Double(text), count >= 0, count < 1e18 else { continue }
            calls = (calls + UInt64(count)).bounded
            if Self.faults.contains(where: { line.contains($0) }) { failures = (failures + UInt64(count)).bounded }
        }
    }
}
