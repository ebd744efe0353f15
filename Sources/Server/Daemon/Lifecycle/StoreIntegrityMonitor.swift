// Coordinates the store's integrity checks: examination and repair before it is opened, checksum failures on reads, and the daily scrub.
// See adr/0019.

import Crypto
import LMDB
import Linux
import MVCC
import Primitives
import Replica
import Systemd
import Telemetry
import WAL

final class StoreIntegrityMonitor {
    /// After running this long, a crash is no longer attributed to store damage.
    private static let crashMarkerLifetime: UInt64 = 60_000_000_000

    private let loop: EventLoop
    private let logger: Logger
    private var directory: DataDirectory?
    private var repairing: StoreRepair?
    private var neededExamination = false
    private var isOpen = false
    private var scrubbing: StoreScrubber?
    private var saving: KeyIndexSaver?
    /// Whether the process must re-execute itself after the loop has ended.
    private(set) var needsReexec = false

    init(_ loop: EventLoop, _ logger: Logger) {
        self.loop = loop
        self.logger = logger
    }

    private func log(_ level: LogLevel, _ message: String, _ fields: [(String, String)]) {
        logger.log(level, message, list: fields.map { ($0.0, .text($0.1)) })
    }

    // MARK: Before the member is opened

    /// Examines the store if the previous process recorded damage, or ran for less than a minute. Returns the repair if one is needed.
    /// When that has ended, `done` is called, with a reason if the member cannot be opened.
    func examine(
        _ locked: LockedDataDirectory, _ settings: ReplicaSettings, done: @escaping (_ refusal: String?) -> Void
    ) throws -> StoreRepair? {
        guard directory == nil else { return nil }
        let directory = locked.directory
        self.directory = directory
        neededExamination =
            locked.hasStore
            && (FileSystem.mayExist(directory.damageFile) || FileSystem.mayExist(directory.startupMarkerFile)
                || ProcessControl.variable(StoreDamageHandler.variable) != nil)
        guard neededExamination else { return nil }
        // The page cache may hold data that never reached the disk, and the saved index may be damaged too.
        if try directory.evictPageCache().isEmpty { locked.lock.notePageCacheEvicted() }
        LMDBStore.removeSavedIndex(directory.store)
        let systemd = SystemdNotifier()
        let findings = StoreVerifier.run(directory.store) { try? systemd.watchdog() }
        guard !findings.isGood else {
            guard let noted = try FileSystem.readIfExists(directory.damageFile) else { return nil }
            let what = String(decoding: noted.prefix { $0 != 0x0a }, as: UTF8.self)
            log(.warn, "the previously recorded store damage is no longer present", [("what", what)])
            return nil
        }
        // For the host's agent and the next start. A write error is ignored, because the damage is also logged.
        bestEffort { try FileSystem.replace(directory.damageFile, with: Bytes((findings.summary + "\n").utf8)) }
        repairing = try StoreRepair(
            DamagedLMDBStore(directory: directory, findings: findings), locked, loop: loop, settings: settings, hasher: Bcrypt(),
            log: { [weak self] in self?.log(.warn, $0, $1) }
        ) { [weak self] outcome in
            if case .repaired(let by) = outcome { self?.log(.warn, "the store was repaired", [("by", by)]) }
            if case .unrepairable(let what) = outcome { done("\(directory.store) is damaged: \(what)") } else { done(nil) }
            self?.repairing = nil
        }
        return repairing
    }

    // MARK: While the member runs

    /// Makes store reads on any thread report damage. Also sets the marker that detects a crash caused by damage; it need not be synced.
    func watch(_ locked: LockedDataDirectory) throws {
        if neededExamination { try FileSystem.remove(locked.directory.damageFile) }
        try UnsyncedNumberFile(locked.directory.startupMarkerFile).write([[1]])
        isOpen = true
        locked.damage = DamageReporter { [handler = StoreDamageHandler(locked.directory, logger)] in handler.found($0) }
    }

    /// Damage may be why an existing store cannot be opened or loaded. Unless this process has examined the store, it re-executes itself to
    /// do so, and this call does not return.
    func restartIfUnexamined(after error: any Error) {
        guard error is StoreError || error is StoreLoadError else { return }
        guard !neededExamination, let directory, FileSystem.mayExist(directory.store) else { return }
        log(.warn, "the store cannot be loaded; restarting to examine it", [("error", "\(error)")])
        logger.finish()
        StoreDamageHandler.reexecute()
    }

    /// Called when the member starts serving. `stop` transfers leadership and ends the loop.
    func begin(_ member: Replica, scrubInterval: UInt64, stop: @escaping () -> Void) {
        loop.schedule(after: Self.crashMarkerLifetime) { [weak self] in self?.end() }
        saving = KeyIndexSaver(member) { [weak self] in self?.log(.info, $0, $1) }
        guard scrubInterval > 0 else { return }
        scrubbing = StoreScrubber(member, every: scrubInterval, { [weak self] in self?.log(.info, $0, $1) }) { [weak self] damage in
            guard let self, let directory else { return }
            // No client has read the damaged data, so the member can stop gracefully.
            StoreDamageHandler(directory, logger).record(damage)
            needsReexec = true
            stop()
        }
    }

    /// Removes the crash marker: the process has run long enough, or is stopping cleanly.
    func end() {
        // If the marker stays, the next start examines the store once more.
        if isOpen, let directory { FileSystem.removeBestEffort(directory.startupMarkerFile) }
    }
}
