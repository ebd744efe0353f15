// Logs requests that took long, with the time of each part, so that a line shows whether the disk, the other members, the store or
// the load is slow. Only the sizes of values are logged, never the values.

import Linux
import Primitives
import Protobuf
import Raft
import StateMachine

/// Rate-limits slow request logs, which would slow an overloaded member down further, and counts the suppressed lines.
struct SlowRequestLogLimiter {
    static let perSecond = 50

    private var second: UInt64 = 0
    private var count = 0
    private var suppressed = 0

    /// Returns the number of lines suppressed since the last admitted one, or nil if this line must be suppressed.
    mutating func admit(at now: UInt64) -> Int? {
        if now / 1_000_000_000 != second {
            second = now / 1_000_000_000
            count = 0
        }
        guard count < Self.perSecond else {
            suppressed += 1
            return nil
        }
        count += 1
        defer { suppressed = 0 }
        return suppressed
    }
}

final class SlowRequestLog: ReplicaPart {
    private let wal: WALWriter
    private var limiter = SlowRequestLogLimiter()
    private var lastHeartbeat: UInt64?
    private var lateHeartbeatLog = LogInterval(1_000_000_000)

    init(_ context: ReplicaContext, _ wal: WALWriter) {
        self.wal = wal
        super.init(context)
    }

    /// Logs the request in `data` if it was slow. `response` is the size of its response.
    func noteWrite(started: UInt64, _ data: Bytes, response: Int, pending: Int) {
        // Every put comes through here, so the clock is read only when the request may have been slow.
        let limit = min(settings.slowRequest, settings.slowApply)
        guard
            loop.now &- started > limit || wal.lastSync.ended > started && wal.lastSync.took > limit / 2
                || state.kv.changes.count > 1000
        else { return }
        let now = loop.readClock()
        guard now > started else { return }
        let took = now - started
        // A sync in this loop iteration ends before anything is applied, so it does not count as applying.
        let committedAt = max(loop.now, started, wal.lastSync.ended)
        let applying = now &- committedAt
        guard took > settings.slowRequest || applying > settings.slowApply else { return }
        metrics.slowApplies += 1
        guard let suppressedCount = limiter.admit(at: now) else { return }
        let expected = took > settings.slowRequest ? settings.slowRequest : settings.slowApply
        var fields: [(String, String)] = [
            ("took", RequestLogFormat.duration(took)), ("expected-duration", RequestLogFormat.duration(expected)), ("prefix", ""),
            ("request", RequestLogFormat.text(data)), ("response", "size:\(response)"),
            ("until-committed", RequestLogFormat.duration(committedAt - started)),
        ]
        fields += partsUntilCommitted(started: started, committed: committedAt)
        fields += [
            ("applying", RequestLogFormat.duration(applying)), ("pending", "\(pending)"), ("suppressed", "\(suppressedCount)"),
        ]
        warn("apply request took too long", fields)
        guard took > settings.slowRequest, let method = RequestLogFormat.method(data) else { return }
        // The same information in etcd's format, which tools search for.
        warn(
            "request stats",
            [
                ("time spent", RequestLogFormat.duration(took)), ("response type", method),
                ("request size", "\(data.count)"), ("response size", "\(response)"), ("request content", RequestLogFormat.text(data)),
            ])
    }

    /// Splits the time until commit into queueing, the local WAL sync, and waiting for the quorum. On a follower, forwarding to the leader
    /// counts as queueing.
    private func partsUntilCommitted(started: UInt64, committed: UInt64) -> [(String, String)] {
        guard let disk = wal.syncInterval(since: started) else { return [("last-fdatasync", "before it")] }
        return [
            ("queue", RequestLogFormat.duration(disk.begin - started)), ("log", RequestLogFormat.duration(disk.end - disk.begin)),
            ("majority", RequestLogFormat.duration(committed - min(committed, disk.end))),
            ("last-fdatasync", RequestLogFormat.duration(wal.lastSync.took)),
        ]
    }

    /// Called at every heartbeat. A late one may make followers elect another leader.
    func noteHeartbeat() {
        let elapsed = loop.now - (lastHeartbeat ?? loop.now)
        lastHeartbeat = loop.now
        guard raft.isLeader, !raft.isOnlyVoter, elapsed > 2 * settings.heartbeat else { return }
        metrics.lateHeartbeats += 1
        guard lateHeartbeatLog.admits(at: loop.now) else { return }
        warn(
            "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk",
            [
                ("heartbeat-interval", RequestLogFormat.duration(settings.heartbeat)),
                ("expected-duration", RequestLogFormat.duration(2 * settings.heartbeat)),
                ("exceeded-duration", RequestLogFormat.duration(elapsed - 2 * settings.heartbeat)),
            ])
    }

    func noteRead(started: UInt64, asked: UInt64, confirmed: UInt64) {
        let took = loop.now &- started
        guard took > settings.slowRequest, loop.now > started, let suppressedCount = limiter.admit(at: loop.now) else { return }
        warn(
            "linearizable read took too long",
            [
                ("took", RequestLogFormat.duration(took)), ("expected-duration", RequestLogFormat.duration(settings.slowRequest)),
                ("until-requested", RequestLogFormat.duration(max(asked, started) - started)),
                ("until-confirmed", RequestLogFormat.duration(max(confirmed, asked) - asked)),
                ("until-applied", RequestLogFormat.duration(loop.now &- max(confirmed, asked))), ("suppressed", "\(suppressedCount)"),
            ])
    }
}

/// Describes a proposed request in one line.
package enum RequestLogFormat {
    private static let keyBytesShown = 128

    /// Chooses the unit of a duration like etcd, but shows only whole numbers.
    package static func duration(_ nanoseconds: UInt64) -> String {
        if nanoseconds < 1_000 { return "\(nanoseconds)ns" }
        return nanoseconds < 1_000_000 ? "\(nanoseconds / 1_000)\u{b5}s" : "\(nanoseconds / 1_000_000)ms"
    }

    /// The gRPC method of an encoded proposal; nil for kinds other than key-value writes, compactions, lease grants and revocations.
    static func method(_ data: Bytes) -> String? {
        switch (try? InternalRaftRequestView(decoding: data.rawSpan))?.kindField {
        case RequestKind.put: "/etcdserverpb.KV/Put"
        case RequestKind.deleteRange: "/etcdserverpb.KV/DeleteRange"
        case RequestKind.txn: "/etcdserverpb.KV/Txn"
        case RequestKind.compaction: "/etcdserverpb.KV/Compact"
        case RequestKind.leaseGrant: "/etcdserverpb.Lease/LeaseGrant"
        case RequestKind.leaseRevoke: "/etcdserverpb.Lease/LeaseRevoke"
        default: nil
        }
    }

    static func text(_ data: Bytes) -> String {
        guard let view = try? InternalRaftRequestView(decoding: data.rawSpan) else { return "size:\(data.count)" }
        switch view.kindField {
        case RequestKind.put:
            guard let put = try? PutRequestView(decoding: view.body) else { break }
            return "put:<key:\(key(put.key)) value_size:\(put.value.byteCount)>"
        case RequestKind.deleteRange:
            guard let delete = try? DeleteRangeRequestView(decoding: view.body) else { break }
            return "delete_range:<key:\(key(delete.key)) range_end:\(key(delete.rangeEnd))>"
        case RequestKind.txn:
            guard let txn = try? TxnRequestView(decoding: view.body) else { break }
            let counts = "compare:\(txn.compare.count) success:\(txn.success.count) failure:\(txn.failure.count)"
            return "txn:<\(counts) size:\(view.body.byteCount)>"
        default: break
        }
        return "kind:\(view.kindField) size:\(data.count)"
    }

    private static func key(_ bytes: RawSpan) -> String {
        let shown = [UInt8](bytes.extracting(first: min(bytes.byteCount, keyBytesShown)))
        let text = shown.map { byte -> String in
            switch byte {
            case 0x22, 0x5c: "\\" + String(UnicodeScalar(byte))
            case 0x20..<0x7f: String(UnicodeScalar(byte))
            default: "\\x" + Hexadecimal.encode([byte])
            }
        }
        return "\"" + text.joined() + (bytes.byteCount > keyBytesShown ? "...\"" : "\"")
    }
}
