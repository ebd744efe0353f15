/// Formats times in UTC for people, like `kubeadm certs check-expiration` does.
package enum UTCTime {
    /// `Dec 21, 2026 14:51 UTC`
    package static func text(_ seconds: Int64) -> String {
        let months = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"]
        let (year, month, day) = date(Int(seconds / 86_400) - (seconds % 86_400 < 0 ? 1 : 0))
        let ofDay = ((seconds % 86_400) + 86_400) % 86_400
        func two(_ number: Int64) -> String { number < 10 ? "0\(number)" : String(number) }
        return "\(months[month - 1]) \(two(Int64(day))), \(year) \(two(ofDay / 3600)):\(two(ofDay % 3600 / 60)) UTC"
    }

    /// `2026-12-21 14:51:07`
    package static func stamp(_ seconds: Int64) -> String {
        let (year, month, day) = date(Int(seconds / 86_400) - (seconds % 86_400 < 0 ? 1 : 0))
        let ofDay = ((seconds % 86_400) + 86_400) % 86_400
        func two(_ number: Int64) -> String { number < 10 ? "0\(number)" : String(number) }
        return "\(year)-\(two(Int64(month)))-\(two(Int64(day))) \(two(ofDay / 3600)):\(two(ofDay % 3600 / 60)):\(two(ofDay % 60))"
    }

    /// Converts days since 1970-01-01 to a date of the Gregorian calendar. The year begins in March here, so that the leap day is
    /// its last.
    private static func date(_ days: Int) -> (year: Int, month: Int, day: Int) {
        let shifted = days + 719_468
        let era = (shifted >= 0 ? shifted : shifted - 146_096) / 146_097
        let dayOfEra = shifted - era * 146_097
        let yearOfEra = (dayOfEra - dayOfEra / 1460 + dayOfEra / 36_524 - dayOfEra / 146_096) / 365
        let dayOfYear = dayOfEra - (365 * yearOfEra + yearOfEra / 4 - yearOfEra / 100)
        let shiftedMonth = (5 * dayOfYear + 2) / 153
        let month = shiftedMonth < 10 ? shiftedMonth + 3 : shiftedMonth - 9
        let year = yearOfEra + era * 400 + (month <= 2 ? 1 : 0)
        return (year, month, dayOfYear - (153 * shiftedMonth + 2) / 5 + 1)
    }

    /// `09:41:02.113`
    package static func clock(_ nanoseconds: UInt64) -> String {
        let milliseconds = nanoseconds / 1_000_000
        func padded(_ number: UInt64, _ width: Int) -> String {
            let text = String(number)
            return String(repeating: "0", count: width - text.count) + text
        }
        let seconds = milliseconds / 1000
        return
            "\(padded(seconds / 3600 % 24, 2)):\(padded(seconds / 60 % 60, 2)):\(padded(seconds % 60, 2)).\(padded(milliseconds % 1000, 3))"
    }
}
