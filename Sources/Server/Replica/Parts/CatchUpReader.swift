// Reads entries that have left memory from the WAL, for followers that lag (docs/adr/0041-catch-up-from-the-wal.md).

import Formats
import Linux
import Primitives
import Raft

final class CatchUpReader: ReplicaPart {
    /// Enough to go back over what several followers have in flight.
    private static let positionsMax = 64

    private let log: any ReplicaLog
    private let worker = Worker(name: "catch-up")
    /// Where the latest reads ended.
    private var positions: [WALEntryScan.Position] = []
    private var progressLog = LogInterval(10_000_000_000)

    init(_ context: ReplicaContext, _ log: any ReplicaLog) {
        self.log = log
        super.init(context)
    }

    func start(_ read: CompactedRead) {
        if progressLog.admits(at: loop.now) {
            report(
                "sending entries from the WAL to a lagging member",
                [("remote-peer-id", "\(read.follower)"), ("entries-behind", "\(raft.lastIndex - read.after)")])
        }
        let nearest = positions.filter { $0.index <= read.after }.max { $0.index < $1.index }
        let scan = log.prepare(WALEntryScan(after: read.after, bytesMax: read.bytesMax, from: nearest) { read.log.term(at: $0) })
        worker.run(loop, { Result { try scan() } }, whileRunning { [unowned self] in finish(read, $0) })
    }

    private func finish(_ read: CompactedRead, _ result: Result<WALEntryScan, any Error>) {
        switch result {
        case .failure(let error): fail(read, "\(error)")
        case .success(let scan):
            guard scan.isComplete, let position = scan.position else { return fail(read, "entries are missing") }
            positions = positions.filter { $0.index != position.index }.suffix(Self.positionsMax - 1) + [position]
            raft.completeRead(read, previous: scan.previous.map { Entry($0) }, entries: scan.entries.map { Entry($0) })
        }
    }

    /// The store has these entries, so this member can go on.
    private func fail(_ read: CompactedRead, _ problem: String) {
        warn(
            "cannot read entries from the WAL, so the member gets a snapshot",
            [("remote-peer-id", "\(read.follower)"), ("index", "\(read.after + 1)"), ("error", problem)])
        raft.forgetCompacted(through: read.after + 1)
        raft.completeRead(read, previous: nil, entries: [])
    }
}

extension Entry {
    init(_ stored: WALEntry) {
        guard let kind = Kind(rawValue: UInt8(stored.kind)) else { unreachable("the WAL's reader accepts only known kinds") }
        self.init(term: stored.term, index: stored.index, kind: kind, data: stored.data)
    }
}
