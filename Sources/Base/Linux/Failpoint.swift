// Points at which a test can inject a disk error or a crash. They are always compiled in, so that tests run the binary that ships. An
// inactive failpoint costs one load and one branch, next to a system call.
//
// They are set through the environment, or by `arm` with the same text:
//
//   COVEY_FAILPOINTS="log.sync=exit@3;log.write=short:100@2;store.commit=error:ENOSPC@5+;snap.save=delay:20"
//
//   place=action        on the first hit
//   place=action@N      on the Nth hit only
//   place=action@N+     from the Nth hit on
//
// Actions: exit (the process ends immediately, as with kill -9), error:EIO, error:ENOSPC, short:BYTES (only that many bytes are written,
// and then the disk is full), delay:MILLISECONDS.

import CLinux
import Glibc

import struct Synchronization.Atomic

package enum Failpoint: Int, CaseIterable, Sendable {
    case logWrite, logWritten, logSync, logSynced, logCut, logCutRename, logCutRenamed, logSpare, logRepair
    case snapSave, snapRename
    case storeCommit, storeWritten, storeCommitted, storeGrow
    case storeDefragCopy, storeDefragRename, storeDefragRenamed
    case snapshotReceive, snapshotKept, snapshotMarked, snapshotSwap
    case memberPropose, memberHash

    package var name: String {
        switch self {
        case .logWrite: "log.write"
        case .logWritten: "log.written"
        case .logSync: "log.sync"
        case .logSynced: "log.synced"
        case .logCut: "log.cut"
        case .logCutRename: "log.cut.rename"
        case .logCutRenamed: "log.cut.renamed"
        case .logSpare: "log.spare"
        case .logRepair: "log.repair"
        case .snapSave: "snap.save"
        case .snapRename: "snap.rename"
        case .storeCommit: "store.commit"
        case .storeWritten: "store.written"
        case .storeCommitted: "store.committed"
        case .storeGrow: "store.grow"
        case .storeDefragCopy: "store.defrag.copy"
        case .storeDefragRename: "store.defrag.rename"
        case .storeDefragRenamed: "store.defrag.renamed"
        case .snapshotReceive: "snapshot.receive"
        case .snapshotKept: "snapshot.kept"
        case .snapshotMarked: "snapshot.marked"
        case .snapshotSwap: "snapshot.swap"
        case .memberPropose: "member.propose"
        case .memberHash: "member.hash"
        }
    }

    /// The result that the caller must simulate. `hit` performs exits and delays itself.
    package enum Outcome: Equatable, Sendable {
        case proceed
        case fail(errno: Int32)
        case short(bytes: Int)
    }

    /// The process's exit status when a failpoint's `exit` action fires.
    package static let exitStatus: Int32 = 86

    @inline(__always)
    package func hit() -> Outcome {
        FailpointRegistry.shared.armed.load(ordering: .relaxed) & (1 << UInt64(rawValue)) == 0 ? .proceed : trigger()
    }

    @inline(never)
    private func trigger() -> Outcome {
        guard let action = FailpointRegistry.shared.nextAction(self) else { return .proceed }
        switch action {
        case .exit: _exit(Failpoint.exitStatus)
        case .fail(let errno): return .fail(errno: errno)
        case .short(let bytes): return .short(bytes: bytes)
        case .delay(let milliseconds):
            usleep(UInt32(clamping: milliseconds * 1000))
            return .proceed
        }
    }

    /// Activates the failpoints in `text`, in addition to those already active. The error names the invalid part.
    package static func arm(_ text: String) throws(FailpointSyntaxError) { try FailpointRegistry.shared.arm(text) }

    package static func disarmAll() { FailpointRegistry.shared.disarmAll() }
}

package struct FailpointSyntaxError: Error, Equatable, CustomStringConvertible {
    package var part: String

    package init(part: String) { self.part = part }

    package var description: String { "invalid failpoint \"\(part)\"; expected POINT=exit|error:NAME|short:BYTES|delay:MS[@N[+]]" }
}

private final class FailpointRegistry: Sendable {
    enum Action { case exit, fail(Int32), short(Int), delay(Int) }

    struct Rule {
        var failpoint: Failpoint
        var action: Action
        var first: Int
        var last: Int
        var hits = 0
    }

    /// A bit mask of the active failpoints.
    let armed = Atomic<UInt64>(0)
    private let rules = Mutex<[Rule]>([])

    static let shared = FailpointRegistry()

    private init() {
        guard let value = unsafe getenv("COVEY_FAILPOINTS") else { return }
        let text = unsafe String(cString: value)
        do { try arm(text) } catch { fatalError("COVEY_FAILPOINTS: \(error)") }
    }

    func arm(_ text: String) throws(FailpointSyntaxError) {
        var new: [Rule] = []
        for part in text.split(separator: ";") { new.append(try parse(String(part))) }
        let added = new
        rules.withLock { all in
            all += added
            armed.store(all.reduce(0) { $0 | 1 << UInt64($1.failpoint.rawValue) }, ordering: .relaxed)
        }
    }

    func disarmAll() {
        rules.withLock {
            $0 = []
            armed.store(0, ordering: .relaxed)
        }
    }

    func nextAction(_ place: Failpoint) -> Action? {
        rules.withLock { all in
            for i in all.indices where all[i].failpoint == place {
                all[i].hits += 1
                if (all[i].first...all[i].last).contains(all[i].hits) { return all[i].action }
            }
            return nil
        }
    }

    private func parse(_ part: String) throws(FailpointSyntaxError) -> Rule {
        let sides = part.split(separator: "=", maxSplits: 1)
        guard sides.count == 2, let place = Failpoint.allCases.first(where: { $0.name == sides[0] }) else {
            throw FailpointSyntaxError(part: part)
        }
        var words = sides[1].split(separator: "@", maxSplits: 1)
        var first = 1
        var last = 1
        if words.count == 2 {
            let onwards = words[1].hasSuffix("+")
            guard let number = Int(onwards ? words[1].dropLast() : words[1]), number > 0 else {
                throw FailpointSyntaxError(part: part)
            }
            first = number
            last = onwards ? Int.max : number
        }
        words = words[0].split(separator: ":", maxSplits: 1)
        let action: Action
        switch (words[0], words.count == 2 ? words[1] : "") {
        case ("exit", ""): action = .exit
        case ("error", "EIO"): action = .fail(EIO)
        case ("error", "ENOSPC"): action = .fail(ENOSPC)
        case ("short", let bytes) where Int(bytes) != nil: action = .short(Int(bytes)!)
        case ("delay", let time) where Int(time) != nil: action = .delay(Int(time)!)
        default: throw FailpointSyntaxError(part: part)
        }
        return Rule(failpoint: place, action: action, first: first, last: last)
    }
}
