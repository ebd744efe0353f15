// All leases as they were at one moment. It shares its memory with the lessor, so it costs next to nothing to make, and any thread may do
// the work of going through it.

import GRPC
import Primitives

package struct LeaseListing: Sendable {
    let records: PagedList<Lessor.Record>
    let leadership: Leadership?

    /// Sorted by remaining time on the leader, and by id on other members, where no lease has an end.
    package var ids: [LeaseID] {
        records.compactMap { $0.isLive ? (leadership?.deadline(of: $0) ?? .distantFuture, $0.id) : nil }.sorted { $0 < $1 }.map {
            LeaseID($0.1)
        }
    }

    /// To list leases reveals that they exist, so the caller must be allowed to read the keys of all of them. `readable`: nil for all.
    package func ids(forReaderOf readable: KeyIntervalSet?) throws(GRPCStatus) -> [LeaseID] {
        if let readable, !records.allSatisfy({ $0.keys.areAll(in: readable) }) { throw EtcdError.permissionDenied }
        return ids
    }
}
