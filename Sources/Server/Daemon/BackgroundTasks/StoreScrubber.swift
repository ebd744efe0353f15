// Verifies the checksums of the whole store once per interval, one MiB at a time, so that bit rot is found before the data is needed. The
// work runs on a low-priority thread. If the member started from a saved index instead of reading all records, the first pass takes at most
// an hour.

import LMDB
import Linux
import Primitives
import Replica

final class StoreScrubber {
    private static let stepBytes = 1 << 20
    /// Limits the disk load when the interval is short.
    private static let pauseMin: UInt64 = 10_000_000
    /// The duration of the first pass, if the records were not all read at startup.
    private static let firstInterval: UInt64 = 3_600_000_000_000

    private let member: Replica
    private let interval: UInt64
    private var isReadOnce: Bool
    private let report: (String, [(String, String)]) -> Void
    private let onDamage: (StoreDamage) -> Void
    private let worker = Worker(name: "scrub", isLowPriority: true)
    private var progress = ScrubProgress()
    private var records = 0

    init(
        _ member: Replica, every interval: UInt64, _ report: @escaping (String, [(String, String)]) -> Void,
        onDamage: @escaping (StoreDamage) -> Void
    ) {
        self.member = member
        self.interval = interval
        isReadOnce = member.state.kv.hasReadAll
        self.report = report
        self.onDamage = onDamage
        schedule()
    }

    /// Schedules the next step, spreading the steps evenly over the interval. `again`: the last step read nothing, so retry soon.
    private func schedule(again: Bool = false) {
        let steps = UInt64(max(1, member.store.usedBytes / Self.stepBytes))
        let time = isReadOnce ? interval : min(interval, Self.firstInterval)
        member.loop.schedule(after: again ? Self.pauseMin : max(Self.pauseMin, time / steps)) { [weak self] in self?.step() }
    }

    private func step() {
        guard !member.isStopped else { return }
        // A snapshot may replace the store between two steps.
        let (store, start) = (member.store.lmdb, progress)
        worker.run(
            member.loop,
            { () -> Result<ScrubProgress, any Error> in
                Result { try store.scrub().step(start, bytesMax: Self.stepBytes) }
            }
        ) { [weak self] in self?.read($0, from: store) }
    }

    private func read(_ result: Result<ScrubProgress, any Error>, from store: LMDBStore) {
        guard !member.isStopped else { return }
        // The step opens the file by its path, where it may have found the store that replaces this one.
        guard !member.isInstalling, member.store === store else { return schedule() }
        var again = false
        switch result {
        case .failure(let damage as StoreDamage): return onDamage(damage)
        case .failure(let error): report("failed to verify the store's checksums", [("error", "\(error)")])
        case .success(let new):
            progress = new
            again = new.bytes == 0 && !new.isAtEnd
            records += new.records
            member.metrics.storeCheckedBytes += UInt64(new.bytes)
            if new.isAtEnd {
                member.metrics.storeCheckedAt = Clock.wall() / 1_000_000_000
                report("verified the checksums of the whole store", [("records", "\(records)")])
                (records, isReadOnce) = (0, true)
            }
        }
        schedule(again: again)
    }
}
