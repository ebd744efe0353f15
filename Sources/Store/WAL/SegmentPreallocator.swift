// Prepares the next WAL segment in advance, so that switching to it cannot fail for lack of resources. The resources that are hardest to
// get under pressure are acquired first:
//
//     always              a file descriptor: an empty file stays open, even if the process runs out of descriptors
//     from half full on   disk space, so that a full disk is noticed before a write needs it; retried until it succeeds
//     for small writes    zeros, written in chunks while the log thread is idle: overwriting them changes no metadata, which
//                         makes a small sync about a quarter cheaper
//
// Whatever is missing when the segment is needed is acquired then. The segment gets its final name only when its header is durable. A file
// left by an earlier process is removed, because its content is unknown.

import Glibc
import Linux
import Primitives

final class SegmentPreallocator: Sendable {
    /// The number of zeros written at once. Between two chunks the log's thread checks for other work.
    static let chunkBytes = 1 << 20

    private struct State: ~Copyable {
        var file: DiskFile?
        var hasSpace = false
        var filledBytes = 0
        /// Whether zero-filling should continue. It is abandoned after an error, because it is only an optimization.
        var wantsZeros = false
        /// The number of files prepared so far. Their names alternate between 0.tmp and 1.tmp, as in etcd.
        var count = 0
    }

    private let directory: String
    private let segmentBytes: Int
    private let bypassesCache: Bool
    private let state = Mutex(State())

    init(_ directory: String, _ options: LogOptions) {
        self.directory = directory
        segmentBytes = DirectIOBuffer.roundedUp(options.segmentBytes)
        bypassesCache = options.bypassesCache
    }

    func removeLeftovers() throws(SystemError) {
        for name in try FileSystem.names(in: directory) where name.hasSuffix(".tmp") {
            try FileSystem.remove(directory + "/" + name)
        }
    }

    /// Returns the prepared file, which is empty but already has the size of a segment.
    func take() throws(SystemError) -> DiskFile {
        try state.withLock { state throws(SystemError) in
            try open(&state)
            try allocateSpace(&state)
            state.hasSpace = false
            state.wantsZeros = false
            guard let file = state.file.take() else { unreachable("the next segment is open") }
            return file
        }
    }

    /// Creates the next segment's file in advance. A failure is ignored here; it is retried, at the latest when the segment is needed.
    func open() {
        state.withLock { state in try? open(&state) }
    }

    /// Reserves the segment's space. A failure is retried later, as in `open`.
    func reserve(withZeros: Bool) {
        state.withLock { state in
            guard !state.hasSpace else { return }
            do throws(SystemError) {
                try open(&state)
                try allocateSpace(&state)
                state.wantsZeros = withZeros
            } catch {}
        }
    }

    /// Fills another chunk with zeros. False when there is nothing left to do.
    func fillChunk() -> Bool {
        state.withLock { state in
            guard state.wantsZeros else { return false }
            do throws(SystemError) { try fill(&state) } catch { state.wantsZeros = false }
            return state.wantsZeros
        }
    }

    private func open(_ state: inout State) throws(SystemError) {
        guard state.file == nil else { return }
        let path = directory + "/\(state.count % 2).tmp"
        try FileSystem.remove(path)
        var file = try DiskFile(opening: path, O_RDWR | O_CREAT | O_EXCL)
        if bypassesCache { file.bypassCache() }
        state.file = consume file
        state.filledBytes = 0
        state.count += 1
    }

    private func allocateSpace(_ state: inout State) throws(SystemError) {
        guard !state.hasSpace else { return }
        if case .fail(let errno) = Failpoint.logSpare.hit() { throw SystemError("fallocate", directory, code: errno) }
        try state.file?.allocate(segmentBytes)
        state.hasSpace = true
    }

    private func fill(_ state: inout State) throws(SystemError) {
        let count = min(SegmentPreallocator.chunkBytes, segmentBytes - state.filledBytes)
        try state.file?.fillWithZeros(state.filledBytes..<(state.filledBytes + count))
        // Sync after each chunk, so that a large flush of zeros never delays the WAL's own syncs.
        try state.file?.syncData()
        state.filledBytes += count
        state.wantsZeros = state.filledBytes < segmentBytes
    }
}

extension DiskFile {
    mutating func fillWithZeros(_ range: Range<Int>) throws(SystemError) {
        let zeros = try DirectIOBuffer(count: min(range.count, SegmentPreallocator.chunkBytes))
        for start in stride(from: range.lowerBound, to: range.upperBound, by: zeros.count) {
            try write(zeros, 0..<min(zeros.count, range.upperBound - start), at: start)
        }
    }
}
