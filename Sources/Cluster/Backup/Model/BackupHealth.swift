// Rates a cluster's backups by the age of the last verified one. A cluster that missed one scheduled backup is degraded; one that missed
// two is at risk.

import Primitives

package struct BackupHealth: Equatable, Sendable {
    package enum Level: Int, Sendable, Comparable {
        case good, missedOne, missedTwo

        package static func < (a: Level, b: Level) -> Bool { a.rawValue < b.rawValue }
    }

    package var level: Level
    /// When the next verified backup is due. The health level drops if there is none by then.
    package var due: BackupTimestamp?

    /// The grace period for taking, uploading and verifying a small backup; capped at half the interval between backups.
    private static let timeout: Int64 = 1800

    /// How much the clocks of hosts may differ. A time further ahead comes from a wrong clock and is ignored. Otherwise one wrong
    /// date would hide missing backups until that date.
    private static let skewSeconds: Int64 = 300

    package static func isOfWrongClock(_ moment: BackupTimestamp, now: BackupTimestamp) -> Bool {
        moment.seconds > now.seconds + skewSeconds
    }

    /// `verified`: when the last verified backup was taken. `since`: when backups were configured; earlier ones are not missed.
    package init(
        _ schedule: BackupSchedule, verified: BackupTimestamp?, since: BackupTimestamp, now: BackupTimestamp, storeBytes: Int64 = 0
    ) {
        let start = [verified, since].compactMap { $0 }.filter { !Self.isOfWrongClock($0, now: now) }.max()?.seconds ?? 0
        guard let first = schedule.next(after: start) else {
            (level, due) = (.good, nil)
            return
        }
        let second = schedule.next(after: first)
        let base = min(Self.timeout, second.map { ($0 - first) / 2 } ?? Self.timeout)
        let timeout = Int64(StoreTimeout.seconds(Int(base), storeBytes: storeBytes))
        due = BackupTimestamp(seconds: first + timeout)
        if let second, now.seconds >= second + timeout {
            level = .missedTwo
        } else {
            level = now.seconds >= first + timeout ? .missedOne : .good
        }
    }
}
