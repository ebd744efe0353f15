// Writes the access log on its own thread, so that a slow, full or failed disk never delays client requests. The queue is bounded. Excess
// records are dropped and counted, and the count is logged at the next successful write.

import Glibc
import Linux
import Primitives

import struct Synchronization.Atomic

package final class AccessLogWriter: Sendable {
    package static let waitingBytesMax = 16 << 20
    package static let journal = "systemd/journal"
    /// The syslog identifier of access records: `journalctl -t covey-access`.
    package static let journalIdentifier = "covey-access"

    private enum Output: Sendable {
        case file(RotatingFileSink)
        case journal(JournalSink)
    }

    private let queue = BlockingQueue<AccessLogBatch>()
    private let waitingBytes = Atomic(0)
    private let lost = Atomic(0)

    /// The number of records dropped since startup.
    package var lostCount: Int { lost.load(ordering: .relaxed) }

    /// Whether all queued records have been written.
    package var isIdle: Bool { waitingBytes.load(ordering: .relaxed) == 0 }

    /// `place` is a file path, or `systemd/journal`.
    package convenience init(to place: String, _ rotation: LogRotation) throws(SystemError) {
        if place == Self.journal {
            self.init(.journal(try JournalSink(identifier: Self.journalIdentifier, message: .bare)))
        } else {
            self.init(.file(try RotatingFileSink(place, .json, rotation)))
        }
    }

    private init(_ output: Output) {
        BackgroundThread(name: "access") { [self] in
            var pen = WriterState()
            while let pages = queue.takeAll() {
                for page in pages { write(page, with: &pen, to: output) }
            }
        }.detach()
    }

    /// State owned by the writer thread.
    private struct WriterState {
        var lines = AccessLogFormatter()
        var text: Bytes = []
        /// The number of lost records that have already been reported in the log.
        var reportedLostCount = 0
        /// The last write failed, and may have left a partial line.
        var isTorn = false
    }

    package func write(_ page: AccessLogBatch) {
        guard waitingBytes.load(ordering: .relaxed) + page.weight <= Self.waitingBytesMax else { return countDropped(page.count) }
        waitingBytes.add(page.weight, ordering: .relaxed)
        queue.push(page)
    }

    private func countDropped(_ count: Int) { lost.add(count, ordering: .relaxed) }

    /// Flushes the queue before the process exits, waiting at most one second for the disk.
    package func finish() {
        queue.close()
        queue.waitUntilDone(atMost: 1_000_000_000)
    }

    private func write(_ page: AccessLogBatch, with pen: inout WriterState, to output: Output) {
        defer { waitingBytes.subtract(page.weight, ordering: .relaxed) }
        let lostNow = lostCount
        pen.text.removeAll(keepingCapacity: true)
        if lostNow > pen.reportedLostCount {
            pen.lines.append(counter: "lost", lostNow - pen.reportedLostCount, at: page.time, to: &pen.text)
        }
        if page.omittedRefusals > 0 { pen.lines.append(counter: "omittedRefusals", page.omittedRefusals, at: page.time, to: &pen.text) }
        switch output {
        case .file(let file):
            if pen.isTorn { pen.text.insert(0x0a, at: 0) }
            pen.lines.append(page, to: &pen.text)
            pen.isTorn = !file.write(lines: pen.text, at: page.time)
            if pen.isTorn { return countDropped(page.count) }
        case .journal(let journal):
            for line in pen.text.split(separator: 0x0a) { journal.write(Self.journalRecord(Bytes(line) + [0x0a], page.time)) }
            page.forEach { record, keys, caller, user, failure in
                pen.text.removeAll(keepingCapacity: true)
                pen.lines.append(record, keys: keys, caller: caller, user: user, failure: failure, to: &pen.text)
                // `covey who` uses this indexed field to find the record among millions.
                journal.write(Self.journalRecord(pen.text, record.time, changed: record.isChange ? record.revision : nil))
            }
        }
        pen.reportedLostCount = lostNow
    }

    private static func journalRecord(_ line: Bytes, _ time: UInt64, changed revision: Int64? = nil) -> LogRecord {
        LogRecord(
            level: .info, time: time, file: #fileID, line: #line, message: String(decoding: line.dropLast(), as: UTF8.self),
            fields: revision.map { [("changed-revision", .integer($0))] } ?? [])
    }
}
