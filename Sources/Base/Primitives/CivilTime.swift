// Converts between Unix time and calendar dates. All date arithmetic in the project uses this type.

/// A date and time of day in UTC, in the proleptic Gregorian calendar and without leap seconds.
package struct CivilTime: Equatable, Sendable {
    package var year: Int
    package var month: Int
    package var day: Int
    package var hour: Int
    package var minute: Int
    package var second: Int

    /// The last year whose times fit in an `Int64` of nanoseconds since 1970.
    package static let lastYearInNanoseconds = 2261

    package init(_ unixSeconds: Int64) {
        let (days, secondOfDay) = CivilTime.floor(unixSeconds, 86_400)
        // Years are counted from March, so that the leap day is the last day of the year.
        let shifted = days + 719_468
        let (era, dayOfEra) = CivilTime.floor(shifted, 146_097)
        let yearOfEra = (dayOfEra - dayOfEra / 1460 + dayOfEra / 36524 - dayOfEra / 146_096) / 365
        let dayOfYear = dayOfEra - (365 * yearOfEra + yearOfEra / 4 - yearOfEra / 100)
        let march = (5 * dayOfYear + 2) / 153
        month = Int(march < 10 ? march + 3 : march - 9)
        year = Int(yearOfEra + era * 400) + (month <= 2 ? 1 : 0)
        day = Int(dayOfYear - (153 * march + 2) / 5 + 1)
        (hour, minute, second) = (Int(secondOfDay / 3600), Int(secondOfDay / 60 % 60), Int(secondOfDay % 60))
    }

    /// Returns nil if the date or time does not exist, or if the year is outside 1970...9999.
    package init?(year: Int, month: Int, day: Int, hour: Int = 0, minute: Int = 0, second: Int = 0) {
        guard (1970...9999).contains(year), (1...12).contains(month), (1...CivilTime.days(in: month, of: year)).contains(day),
            (0...23).contains(hour), (0...59).contains(minute), (0...59).contains(second)
        else { return nil }
        (self.year, self.month, self.day, self.hour, self.minute, self.second) = (year, month, day, hour, minute, second)
    }

    package var unixSeconds: Int64 {
        let y = Int64(month <= 2 ? year - 1 : year)
        let (era, yearOfEra) = CivilTime.floor(y, 400)
        let march = Int64(month > 2 ? month - 3 : month + 9)
        let dayOfYear = (153 * march + 2) / 5 + Int64(day) - 1
        let dayOfEra = yearOfEra * 365 + yearOfEra / 4 - yearOfEra / 100 + dayOfYear
        return (era * 146_097 + dayOfEra - 719_468) * 86_400 + Int64(hour * 3600 + minute * 60 + second)
    }

    /// The day of the week, from 0 (Monday) to 6 (Sunday).
    package var weekday: Int { Int(CivilTime.floor(CivilTime.floor(unixSeconds, 86_400).quotient + 3, 7).remainder) }

    package static func days(in month: Int, of year: Int) -> Int {
        switch month {
        case 2: year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) ? 29 : 28
        case 4, 6, 9, 11: 30
        default: 31
        }
    }

    /// `2026-12-18T14:03:20`
    package var text: String { "\(dateText)T\(timeText)" }

    /// `2026-12-18`
    package var dateText: String { "\(CivilTime.padded(year, 4))-\(CivilTime.padded(month))-\(CivilTime.padded(day))" }

    /// `14:03:20`
    package var timeText: String { "\(CivilTime.padded(hour)):\(CivilTime.padded(minute)):\(CivilTime.padded(second))" }

    /// `Dec`
    package var monthAbbreviation: String { CivilTime.monthAbbreviations[month - 1] }

    /// `Fri`
    package var weekdayAbbreviation: String { CivilTime.weekdayAbbreviations[weekday] }

    private static let monthAbbreviations = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"]
    private static let weekdayAbbreviations = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"]

    /// Formats a non-negative number with leading zeros.
    package static func padded(_ number: Int, _ width: Int = 2) -> String {
        let digits = String(number)
        return String(repeating: "0", count: max(0, width - digits.count)) + digits
    }

    /// Divides by a positive `b`, rounding down, so that the remainder is never negative.
    package static func floor(_ a: Int64, _ b: Int64) -> (quotient: Int64, remainder: Int64) {
        let (quotient, remainder) = a.quotientAndRemainder(dividingBy: b)
        return remainder < 0 ? (quotient - 1, remainder + b) : (quotient, remainder)
    }
}
