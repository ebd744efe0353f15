// Coordinates the store's integrity checks: examination and repair before it is opened, checksum failures on reads, and the daily scrub.
// See adr/0019.

import Formats
import LMDB
import Linux
import Primitives
import RaftTransport
import Replica
import Telemetry

final class StoreIntegrityMonitor {
    /// After running this long, a crash is no longer attributed to store damage.
    private static let crashMarkerLifetime: UInt64 = 60_000_000_000

    private let loop: EventLoop
    private let logger: Logger
    private var directory: LockedDataDirectory?
    private var repairing: StoreRepair?
    private var isExamined = false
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

    /// True when the store has to be repaired. Afterwards `done` is called, with a reason when the member cannot be opened.
    /// - Parameter transport: creates the peer transport for the repair.
    func repair(
        _ directory: LockedDataDirectory, transport: (WALMemberIdentity, any PeerTransportDelegate) -> PeerTransport,
        done: @escaping (_ refusal: String?) -> Void
    ) throws(BootError) -> Bool {
        self.directory = directory
        guard !isExamined else { return false }
        isExamined = true
        neededExamination = directory.needsExamination
        repairing = try StoreRepair(
            directory, transport: transport, log: { [weak self] in self?.log(.warn, $0, $1) },
            done: { [weak self] outcome in
                // Deferred to the next loop iteration, because this may run inside a callback of the transport.
                self?.loop.schedule(after: 0) { [weak self] in
                    if let self { done(ended(outcome, directory)) }
                }
            })
        repairing?.start()
        return repairing != nil
    }

    private func ended(_ outcome: StoreRepair.Outcome, _ directory: LockedDataDirectory) -> String? {
        repairing = nil
        switch outcome {
        case .repaired(let by): log(.warn, "the store was repaired", [("by", by)])
        case .unrepairable(let what): return "\(directory.storePath) is damaged: \(what)"
        }
        return nil
    }

    // MARK: While the member runs

    /// Returns the handler to which store reads on any thread report damage. Also sets the marker that detects a crash caused by damage.
    func watch(_ directory: LockedDataDirectory) throws(BootError) -> DamageReporter {
        try directory.setCrashMarker()
        isOpen = true
        let store = StoreDamageHandler(directory.directory, logger)
        return DamageReporter { store.found($0) }
    }

    /// Damage may be why an existing store cannot be opened or loaded. Unless this process has examined the store, it re-executes itself to
    /// do so, and this call does not return.
    func restartIfUnexamined(after error: BootError) {
        switch error {
        case .store, .restore: break
        default: return
        }
        guard !neededExamination, let directory, FileSystem.mayExist(directory.storePath) else { return }
        log(.warn, "the store cannot be loaded; restarting to examine it", [("error", "\(error)")])
        logger.finish()
        StoreDamageHandler.reexecute()
    }

    /// Called when the member starts serving. `stop` transfers leadership and ends the loop.
    func begin(_ member: ReplicaServer, scrubInterval: UInt64, stop: @escaping () -> Void) {
        loop.schedule(after: Self.crashMarkerLifetime) { [weak self] in self?.end() }
        saving = KeyIndexSaver(member) { [weak self] in self?.log(.info, $0, $1) }
        guard scrubInterval > 0 else { return }
        scrubbing = StoreScrubber(member, every: scrubInterval, { [weak self] in self?.log(.info, $0, $1) }) { [weak self] damage in
            guard let self, let directory else { return }
            // No client has read the damaged data, so the member can stop gracefully.
            StoreDamageHandler(directory.directory, logger).record(damage)
            needsReexec = true
            stop()
        }
    }

    /// Removes the crash marker: the process has run long enough, or is stopping cleanly.
    func end() {
        // If the marker stays, the next start examines the store once more.
        if isOpen { try? directory?.clearCrashMarker() }
    }
}
