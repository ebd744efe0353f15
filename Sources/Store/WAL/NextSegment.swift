// Prepares the next log segment in advance, so that switching to it needs nothing that could be refused. The resources that are
// hardest to get when they have run out are taken first:
//
//     always              a descriptor: an empty file is open, whatever others have used up meanwhile
//     from half full on   space, so that a full disk shows before a write needs it; until it is had it is asked for again and again
//     then                zeros that are on the disk, written bit by bit while the log thread has nothing else to do: appending to
//                         them changes no metadata, which makes a small sync about a quarter cheaper
//
// What is missing when the segment is needed is requested then. The segment gets its name in the log only when its head is on the
// disk. A file left by an earlier process is removed, because nobody knows what it contains.

import Glibc
import Linux
import Primitives

final class NextSegment: Sendable {
    /// How much is written at once. Between two pieces the log's thread looks for other work.
    static let pieceBytes = 1 << 20

    private struct State: ~Copyable {
        var file: DiskFile?
        var hasSpace = false
        var filledBytes = 0
        /// Set to false when writing zeros fails, because they are useful but not necessary.
        var wantsZeros = false
        /// The number in the name alternates, as in etcd.
        var count = 0
    }

    private let directory: String
    private let segmentBytes: Int
    private let bypassesCache: Bool
    private let state = Mutex(State())

    init(_ directory: String, _ options: LogOptions) {
        self.directory = directory
        segmentBytes = DiskBlocks.roundedUp(options.segmentBytes)
        bypassesCache = options.bypassesCache
    }

    func removeLeftovers() throws(DiskError) {
        for name in try Disk.names(in: directory) where name.hasSuffix(".tmp") {
            try Disk.remove(directory + "/" + name)
        }
    }

    /// Returns the prepared file, which is empty but already has the size of a segment.
    func take() throws(DiskError) -> DiskFile {
        try state.withLock { state throws(DiskError) in
            try open(&state)
            try takeSpace(&state)
            state.hasSpace = false
            state.wantsZeros = false
            guard let file = state.file.take() else { unreachable("the next segment is open") }
            return file
        }
    }

    /// Opens the file. A failure is not an error yet: it is tried again, at the latest when the segment is needed.
    func open() {
        state.withLock { state in try? open(&state) }
    }

    /// The same for the segment's space; from now on zeros are needed.
    func reserve() {
        state.withLock { state in
            guard !state.hasSpace else { return }
            do throws(DiskError) {
                try open(&state)
                try takeSpace(&state)
                state.wantsZeros = true
            } catch {}
        }
    }

    /// Fills another piece with zeros. False when there is nothing left to do.
    func fillPiece() -> Bool {
        state.withLock { state in
            guard state.wantsZeros else { return false }
            do throws(DiskError) { try fill(&state) } catch { state.wantsZeros = false }
            return state.wantsZeros
        }
    }

    private func open(_ state: inout State) throws(DiskError) {
        guard state.file == nil else { return }
        let path = directory + "/\(state.count % 2).tmp"
        try Disk.remove(path)
        var file = try DiskFile(opening: path, O_RDWR | O_CREAT | O_EXCL)
        if bypassesCache { file.bypassCache() }
        state.file = consume file
        state.filledBytes = 0
        state.count += 1
    }

    private func takeSpace(_ state: inout State) throws(DiskError) {
        guard !state.hasSpace else { return }
        if case .fail(let errno) = Failpoint.logSpare.hit() { throw DiskError("fallocate", directory, errno) }
        try state.file?.allocate(segmentBytes)
        state.hasSpace = true
    }

    private func fill(_ state: inout State) throws(DiskError) {
        let count = min(NextSegment.pieceBytes, segmentBytes - state.filledBytes)
        try state.file?.fillWithZeros(state.filledBytes..<(state.filledBytes + count))
        // Synced piece by piece, so that no large write delays the log's own syncs.
        try state.file?.syncData()
        state.filledBytes += count
        state.wantsZeros = state.filledBytes < segmentBytes
    }
}

extension DiskFile {
    mutating func fillWithZeros(_ range: Range<Int>) throws(DiskError) {
        let zeros = try DiskBlocks(count: min(range.count, NextSegment.pieceBytes))
        for start in stride(from: range.lowerBound, to: range.upperBound, by: zeros.count) {
            try write(zeros, 0..<min(zeros.count, range.upperBound - start), at: start)
        }
    }
}
