// The Date header of a response: `Sat, 21 Nov 2026 21:09:59 GMT`.

import Primitives

package enum HTTPDate {
    /// Formats seconds since 1970, which must not be negative.
    package static func text(_ unixSeconds: Int) -> String {
        let time = CivilTime(Int64(unixSeconds))
        return "\(time.weekdayAbbreviation), \(CivilTime.padded(time.day)) \(time.monthAbbreviation) \(time.year) \(time.timeText) GMT"
    }
}
