// What a server does about damage in its store: before the store is opened, while it is read, and in a look through all of it once a
// day. See adr/0019.

import Formats
import LMDB
import Linux
import Primitives
import Telemetry

final class StoreCare {
    /// How long a process must run before its store is beyond doubt.
    private static let trialTime: UInt64 = 60_000_000_000

    private let loop: EventLoop
    private let logger: Logger
    private var directory: BootDirectory?
    private var mending: StoreMending?
    private var isExamined = false
    private var wasInDoubt = false
    private var isOpen = false
    private var scrubbing: StoreScrubbing?
    private var saving: IndexSaving?
    /// The program is to take its own place when the loop has ended.
    private(set) var beginsAnew = false

    init(_ loop: EventLoop, _ logger: Logger) {
        self.loop = loop
        self.logger = logger
    }

    private func log(_ level: LogLevel, _ message: String, _ fields: [(String, String)]) {
        logger.log(level, message, list: fields.map { ($0.0, .text($0.1)) })
    }

    // MARK: Before the member

    /// True when the store has to be mended. Afterwards `done` is called, with a reason when the member cannot be opened.
    /// - Parameter transport: makes the connections of a member that is not there yet.
    func mend(
        _ directory: BootDirectory, transport: (LogIdentity, any PeerTransportOwner) -> PeerTransport,
        done: @escaping (_ refusal: String?) -> Void
    ) throws(BootError) -> Bool {
        self.directory = directory
        guard !isExamined else { return false }
        isExamined = true
        wasInDoubt = directory.isInDoubt
        mending = try StoreMending(
            directory, transport: transport, log: { [weak self] in self?.log(.warn, $0, $1) },
            done: { [weak self] outcome in
                // This waits for the next turn, because the transport may have called.
                self?.loop.schedule(after: 0) { [weak self] in
                    if let self { done(ended(outcome, directory)) }
                }
            })
        mending?.start()
        return mending != nil
    }

    private func ended(_ outcome: StoreMending.Outcome, _ directory: BootDirectory) -> String? {
        mending = nil
        switch outcome {
        case .mended(let by): log(.warn, "the store is whole again", [("by", by)])
        case .hopeless(let what): return "\(directory.storePath) is damaged: \(what)"
        }
        return nil
    }

    // MARK: With the member

    /// Reads of the store report to it, from whatever thread. From here on, damage may also end the process before it can say a word.
    func watch(_ directory: BootDirectory) throws(BootError) -> DamageWatch {
        try directory.beginTrial()
        isOpen = true
        let store = DamagedStore(directory.directory, logger)
        return DamageWatch { store.found($0) }
    }

    /// Damage may be why an existing store cannot be opened or loaded. Unless this process has examined the store, the program starts
    /// again to do so, and this call does not return.
    func restartIfUnexamined(after error: BootError) {
        switch error {
        case .store, .restore: break
        default: return
        }
        guard !wasInDoubt, let directory, LMDBStore.exists(directory.storePath) else { return }
        log(.warn, "the store cannot be loaded; starting again to examine it", [("error", "\(error)")])
        logger.finish()
        DamagedStore.beginAnew()
    }

    /// Called when the member serves. `stop`: hands over and ends the loop.
    func begin(_ member: ReplicaServer, scrubInterval: UInt64, stop: @escaping () -> Void) {
        loop.schedule(after: Self.trialTime) { [weak self] in self?.end() }
        saving = IndexSaving(member) { [weak self] in self?.log(.info, $0, $1) }
        guard scrubInterval > 0 else { return }
        scrubbing = StoreScrubbing(member, every: scrubInterval, { [weak self] in self?.log(.info, $0, $1) }) { [weak self] damage in
            guard let self, let directory else { return }
            // Nobody has read it yet, so that the others can take over in peace.
            DamagedStore(directory.directory, logger).note(damage)
            beginsAnew = true
            stop()
        }
    }

    /// The process has shown that it can live with the store.
    func end() {
        // If the file stays, the store is looked through once more.
        if isOpen { try? directory?.endTrial() }
    }
}
