// A snapshot of all leases. It shares its memory with the lessor (copy-on-write), so it is cheap to create, and any thread may iterate over
// it.

import GRPC
import Primitives

package struct LeaseListing: Sendable {
    let records: PagedList<Lessor.LeaseRecord>
    let leadership: LeadershipPeriod?

    /// The IDs of all leases. The leader sorts them by remaining time; other members, which have no deadlines, by ID.
    package var ids: [LeaseID] {
        records.compactMap { $0.isLive ? (leadership?.deadline(of: $0) ?? .distantFuture, $0.id) : nil }.sorted { $0 < $1 }.map {
            LeaseID($0.1)
        }
    }

    /// Listing leases reveals that they exist, so the caller must be allowed to read the keys of all of them. `readable`: nil for all keys.
    package func ids(forReaderOf readable: KeyIntervalSet?) throws(GRPCStatus) -> [LeaseID] {
        if let readable, !records.allSatisfy({ $0.keys.areAll(in: readable) }) { throw EtcdError.permissionDenied }
        return ids
    }
}
