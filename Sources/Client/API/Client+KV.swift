// Reading and writing keys.

import Primitives
import Protobuf

extension Client {
    /// Writes a value.
    ///
    /// The client does not retry a write whose response was lost. After an `unavailable` or `deadlineExceeded` error, the write may or may
    /// not have been applied. To find out, read the key, or write in a ``Transaction`` that checks the previous state.
    ///
    /// - Parameters:
    ///   - lease: The key is deleted when this lease ends.
    ///   - returningPrevious: Return the key-value pair from before the write.
    ///   - timeout: Replaces the timeout of the configuration.
    @discardableResult
    public func put(
        _ key: Blob, _ value: Blob, lease: LeaseIdentifier? = nil, returningPrevious: Bool = false, timeout: Duration? = nil
    ) async throws(ClientError) -> PutResult {
        let request = PutRequest(key: key.bytes, value: value.bytes, lease: lease?.number ?? 0, prevKv: returningPrevious)
        return PutResult(try await kv.put(request, options(timeout)))
    }

    /// Reads one key; nil when it does not exist.
    ///
    /// - Parameters:
    ///   - revision: Read the key as it was at this revision. Nil: as it is now.
    ///   - serializable: Read from one member's local state, without confirming it with a quorum. This is faster and works
    ///     without a quorum, but the value may be stale.
    public func get(
        _ key: Blob, at revision: Int64? = nil, serializable: Bool = false, timeout: Duration? = nil
    ) async throws(ClientError) -> KeyValuePair? {
        try await list(.key(key), at: revision, serializable: serializable, timeout: timeout).pairs.first
    }

    /// Reads the pairs of a range in key order. For very large ranges see ``pages(of:size:at:)``.
    public func list(
        _ range: KeyRange, limit: Int = 0, keysOnly: Bool = false, at revision: Int64? = nil, serializable: Bool = false,
        timeout: Duration? = nil
    ) async throws(ClientError) -> ListResult {
        var request = RangeRequest(key: range.start.bytes, rangeEnd: range.endBytes, limit: Int64(limit))
        request.revision = revision ?? 0
        request.keysOnly = keysOnly
        request.serializable = serializable
        return ListResult(try await kv.range(request, options(timeout)))
    }

    /// The number of keys in a range.
    public func count(_ range: KeyRange, timeout: Duration? = nil) async throws(ClientError) -> Int {
        let request = RangeRequest(key: range.start.bytes, rangeEnd: range.endBytes, countOnly: true)
        return ListResult(try await kv.range(request, options(timeout))).count
    }

    /// Deletes a key. Returns true if it existed.
    @discardableResult
    public func delete(_ key: Blob, timeout: Duration? = nil) async throws(ClientError) -> Bool {
        try await delete(.key(key), timeout: timeout).count > 0
    }

    /// Deletes all keys of a range in one revision.
    @discardableResult
    public func delete(
        _ range: KeyRange, returningPrevious: Bool = false, timeout: Duration? = nil
    ) async throws(ClientError) -> DeleteResult {
        let request = DeleteRangeRequest(key: range.start.bytes, rangeEnd: range.endBytes, prevKv: returningPrevious)
        return DeleteResult(try await kv.deleteRange(request, options(timeout)))
    }

    /// Compacts the history before a revision. Reads and watches of earlier revisions fail afterwards.
    ///
    /// - Parameter physical: Wait until the space can be reused.
    public func compact(before revision: Int64, physical: Bool = false, timeout: Duration? = nil) async throws(ClientError) {
        _ = try await kv.compact(CompactionRequest(revision: revision, physical: physical), options(timeout))
    }

    /// Reads a range of any size page by page. All pages are read at one revision, so concurrent writes are not seen.
    ///
    ///     for try await page in client.pages(of: .prefix("app/")) {
    ///         for pair in page.pairs { print(pair.key, pair.value) }
    ///     }
    ///
    /// Throws if that revision is compacted before the last page has been read.
    public func pages(of range: KeyRange, size: Int = 1000, at revision: Int64? = nil) -> PageSequence {
        PageSequence(client: self, range: range, size: size, revision: revision)
    }

    func options(_ timeout: Duration?) -> CallOptions {
        CallOptions(deadline: timeout.map { .after($0) })
    }
}

/// The pages of a large range; see ``Client/pages(of:size:at:)``.
public struct PageSequence: AsyncSequence, Sendable {
    let client: Client
    let range: KeyRange
    let size: Int
    let revision: Int64?

    /// Reads one page per call of `next`.
    public struct Iterator: AsyncIteratorProtocol {
        let client: Client
        let size: Int
        var remainingRange: KeyRange?
        var revision: Int64?

        /// Reads the next page; nil after the last one.
        public mutating func next(isolation actor: isolated (any Actor)?) async throws(ClientError) -> ListResult? {
            guard let range = remainingRange else { return nil }
            let page = try await client.list(range, limit: size, at: revision)
            revision = revision ?? page.revision
            remainingRange = page.hasMore ? page.pairs.last.map { range.after($0.key) } : nil
            return page
        }
    }

    /// Returns an iterator that starts at the first page.
    public func makeAsyncIterator() -> Iterator { Iterator(client: client, size: size, remainingRange: range, revision: revision) }
}
