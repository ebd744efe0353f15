// Counts calls by the client library version, which etcd's Go client sends as metadata. This runs for every call, so the last version seen
// is cached and compared first.

import Primitives
import Replica
import Transport

package final class ClientVersionCounter {

    /// The first entry counts calls that do not name a version.
    package private(set) var counts = [ClientVersionCount(version: Bytes("unknown".utf8))]
    private var last = 0

    /// Limits the memory that clients can fill with made-up versions. Versions beyond the limit are counted as "other".
    static let versionsMax = 64
    static let versionBytesMax = 32

    func unary(_ context: CallContext, hasMetadata: Bool) { counts[hasMetadata ? find(context) : 0].unary &+= 1 }
    func stream(_ context: CallContext) { counts[find(context)].streams &+= 1 }

    /// Counts a call through the JSON gateway, which never carries a client version.
    package func gateway(isStream: Bool) { if isStream { counts[0].streams &+= 1 } else { counts[0].unary &+= 1 } }

    /// These counts together with those of additional I/O threads.
    package func counts(with others: [ClientVersionCount]) -> [ClientVersionCount] {
        let places = others.map { counterIndex($0.version) }
        var sum = counts
        for (place, other) in zip(places, others) { sum[place].unary += other.unary }
        return sum
    }

    private func find(_ context: CallContext) -> Int {
        if last > 0, context.hasMetadata("client-api-version", counts[last].version) { return last }
        guard let version = context.metadata("client-api-version"), !version.isEmpty else { return 0 }
        last = counterIndex(version)
        return last
    }

    private func counterIndex(_ version: Bytes) -> Int {
        if let known = counts.firstIndex(where: { $0.version == version }) { return known }
        let isOdd = version.count > ClientVersionCounter.versionBytesMax || counts.count >= ClientVersionCounter.versionsMax
        let name = isOdd ? Bytes("other".utf8) : version
        if let known = counts.firstIndex(where: { $0.version == name }) { return known }
        counts.append(ClientVersionCount(version: name))
        return counts.count - 1
    }
}
