import Primitives

/// Formats times in UTC for people, like `kubeadm certs check-expiration` does.
package enum UTCTime {
    /// `Dec 21, 2026 14:51 UTC`
    package static func text(_ seconds: Int64) -> String {
        let time = CivilTime(seconds)
        let clock = "\(CivilTime.padded(time.hour)):\(CivilTime.padded(time.minute))"
        return "\(time.monthAbbreviation) \(CivilTime.padded(time.day)), \(time.year) \(clock) UTC"
    }

    /// `2026-12-21 14:51:07`
    package static func stamp(_ seconds: Int64) -> String {
        let time = CivilTime(seconds)
        return "\(time.dateText) \(time.timeText)"
    }

    /// `09:41:02.113`
    package static func clock(_ nanoseconds: UInt64) -> String {
        CivilTime(Int64(nanoseconds / 1_000_000_000)).timeText + "." + CivilTime.padded(Int(nanoseconds / 1_000_000 % 1000), 3)
    }
}
