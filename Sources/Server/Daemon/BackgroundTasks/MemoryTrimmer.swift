// Releases memory that the member no longer needs: startup code that never runs again, store pages that can be left to the page cache, and
// free parts of the heap, which would otherwise accumulate through fragmentation.

import LMDB
import Linux
import Primitives
import Replica

final class MemoryTrimmer {
    private static let interval: UInt64 = 10_000_000_000
    /// Store pages are only released when more file-backed memory than this is resident, because reloading costs a page fault per 64 KiB.
    private static let residentBytesMax = 32 << 20

    /// Trimming the heap locks the allocator, so it runs only once in this many intervals.
    private static let intervalsPerTrim = 3

    private let member: Replica
    private var intervals = 0

    /// Created when the member begins to serve.
    init(_ member: Replica) {
        self.member = member
        Self.releaseCodePages()
        // Release code pages again after the first interval, when peers and clients have connected.
        schedule { [unowned member] in member.transfers.run(member.loop, Self.releaseCodePages) {} }
    }

    /// Drops the executable's code pages from resident memory. Takes a few milliseconds.
    @Sendable private static func releaseCodePages() { MappedPages.release(of: "/proc/self/exe", .code) }

    private func schedule(_ once: @escaping () -> Void = {}) {
        member.loop.schedule(after: Self.interval) { [weak self] in
            guard let self, !member.isStopped else { return }
            once()
            if CurrentProcess.bytes(.files) ?? 0 > Self.residentBytesMax { member.store.lmdb.releaseMappedPages() }
            intervals += 1
            if intervals % Self.intervalsPerTrim == 0 { member.transfers.run(member.loop, CurrentProcess.releaseFreeHeap) {} }
            schedule()
        }
    }
}
