// Reads a large range page by page, with all pages at the revision of the first. Output in key order then needs no more memory than
// one page. Pages grow towards `bytesWanted`, because each one costs the member a pass over all keys.

import Primitives
import Protobuf

package struct RangePaginator: Equatable {
    package static let bytesWanted = 4 << 20
    package static let firstLimit: Int64 = 500
    package static let limitMax: Int64 = 100_000

    /// The next request; nil at the end.
    package private(set) var next: RangeRequest?
    /// How many keys the caller still wants; nil without a limit.
    private var remaining: Int64?

    /// Nil if the request cannot be paginated: a single key, a count, or an order or filter that applies to the whole range.
    package init?(_ request: RangeRequest) {
        let isChosen =
            request.minModRevision != 0 || request.maxModRevision != 0 || request.minCreateRevision != 0
            || request.maxCreateRevision != 0
        let isInOrder = request.sortOrder == .none || (request.sortOrder == .ascend && request.sortTarget == .key)
        guard !request.rangeEnd.isEmpty, !request.countOnly, !isChosen, isInOrder else { return nil }
        remaining = request.limit > 0 ? request.limit : nil
        var first = request
        first.limit = min(RangePaginator.firstLimit, remaining ?? .max)
        next = first
    }

    package mutating func advance(_ page: RangeResponse) {
        guard var request = next, page.more, let last = page.kvs.last else { return next = nil }
        if let wanted = remaining {
            guard wanted > page.kvs.count else { return next = nil }
            remaining = wanted - Int64(page.kvs.count)
        }
        let bytes = page.kvs.reduce(0) { $0 + $1.key.count + $1.value.count + 32 }
        let fitting = Int64(RangePaginator.bytesWanted * page.kvs.count / max(1, bytes))
        let limit = min(max(1, min(fitting, request.limit * 8)), RangePaginator.limitMax)
        request.limit = min(limit, remaining ?? .max)
        request.key = last.key + [0]
        if request.revision == 0 { request.revision = page.header?.revision ?? 0 }
        next = request
    }
}
