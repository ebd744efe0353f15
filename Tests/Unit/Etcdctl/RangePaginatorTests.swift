// `get` paginates a large range. The pages grow, share one revision, and together equal the unpaginated result.

import Etcdctl
import Primitives
import Protobuf
import Testing

@Suite struct RangePaginatorTests {
    /// The response that a member with these pairs would send.
    private func respond(_ request: RangeRequest, from pairs: [KeyValue]) -> RangeResponse {
        let all = pairs.filter { !$0.key.lexicographicallyPrecedes(request.key) }
        let cut = request.limit > 0 ? Array(all.prefix(Int(request.limit))) : all
        return RangeResponse(header: ResponseHeader(revision: 77), kvs: cut, more: cut.count < all.count, count: Int64(all.count))
    }

    @Test(arguments: [0, 1, 499, 500, 501, 3_000, 9_999, 10_000, 20_000] as [Int64])
    func `the pages together equal the unpaginated result`(limit: Int64) throws {
        let pairs = (0..<10_000).map { KeyValue(key: Array("k/\(100_000 + $0)".utf8), value: Bytes(repeating: 1, count: 1 + $0 % 4_000)) }
        var request = RangeRequest(key: Array("k/".utf8), rangeEnd: Array("k0".utf8))
        request.limit = limit
        var pages = try #require(RangePaginator(request))
        var got: [KeyValue] = []
        var (asked, largest) = (0, 0)
        while let next = pages.next {
            #expect(next.revision == (asked == 0 ? 0 : 77))
            let page = respond(next, from: pairs)
            got += page.kvs
            largest = max(largest, page.kvs.reduce(0) { $0 + $1.key.count + $1.value.count })
            pages.advance(page)
            asked += 1
        }
        #expect(got == (limit == 0 ? pairs : Array(pairs.prefix(Int(limit)))))
        #expect(largest <= 2 * RangePaginator.bytesWanted)
        #expect(asked <= 10)
    }

    @Test func `an explicit revision is kept`() throws {
        var request = RangeRequest(key: [1], rangeEnd: [2])
        request.revision = 5
        var pages = try #require(RangePaginator(request))
        pages.advance(RangeResponse(header: ResponseHeader(revision: 77), kvs: [KeyValue(key: [1, 1])], more: true))
        #expect(pages.next?.revision == 5)
        #expect(pages.next?.key == [1, 1, 0])
    }

    @Test func `requests that apply to the whole range are not paginated`() {
        let range = RangeRequest(key: [1], rangeEnd: [2])
        #expect(RangePaginator(RangeRequest(key: [1])) == nil)
        for change: (inout RangeRequest) -> Void in [
            { $0.countOnly = true }, { $0.sortOrder = .descend }, { ($0.sortOrder, $0.sortTarget) = (.ascend, .mod) },
            { $0.minModRevision = 1 }, { $0.maxCreateRevision = 1 },
        ] {
            var request = range
            change(&request)
            #expect(RangePaginator(request) == nil, "\(request)")
        }
    }
}
