// When backups are due, written like systemd's OnCalendar: `*-*-* *:00/30`, `Mon..Fri 02:00`, `hourly`. Times are always in UTC, so
// that hosts in different time zones agree.
//
//     [Mon,Wed..Fri] [year-month-day] [hour:minute[:second]] [UTC]       each number: *  7  1,15  1..5  0/20  8..18/2

import Primitives

package struct BackupSchedule: Equatable, Sendable {
    /// An error from parsing a schedule.
    package struct ParseError: Error, Equatable, CustomStringConvertible {
        package var description: String
        init(_ description: String) { self.description = description }
    }

    /// The text that was parsed.
    package let text: String
    /// Nil for any year.
    private var years: [Int]?
    private var months: [Int]
    private var days: [Int]
    /// 0 is Monday.
    private var weekdays: Set<Int>
    /// Seconds of the day, ascending.
    private var times: [Int]

    /// The minimum interval between full backups, in seconds. Changes in between are saved continuously.
    private static let shortestPause = 60

    package init(_ text: String) throws(ParseError) {
        self.text = text
        var words = text.split(separator: " ").map(String.init)
        if words.count == 1, let long = BackupSchedule.short[words[0].lowercased()] { words = long.split(separator: " ").map(String.init) }
        if let last = words.last, last.uppercased() == "UTC" {
            words.removeLast()
        } else if let last = words.last, words.count > 1, last.contains("/"), last.first?.isLetter == true {
            throw ParseError("\(last) is a time zone; schedules are in UTC, so that all hosts agree")
        }
        weekdays = Set(0...6)
        if let first = words.first, first.first?.isLetter == true {
            weekdays = try BackupSchedule.weekdays(first)
            words.removeFirst()
        }
        (years, months, days) = (nil, Array(1...12), Array(1...31))
        if let first = words.first, first.contains("-") {
            (years, months, days) = try BackupSchedule.date(first)
            words.removeFirst()
        }
        times = [0]
        if let first = words.first, first.contains(":") {
            times = try BackupSchedule.times(first)
            words.removeFirst()
        }
        guard words.isEmpty, !text.allSatisfy({ $0 == " " }) else {
            throw ParseError(
                "\(words.first.map { "\"\($0)\"" } ?? "nothing") is not part of a schedule; for example: hourly, or *-*-* *:00/30")
        }
        guard next(after: 946_684_800) != nil else { throw ParseError("that date does not exist") }
        for (a, b) in zip(times, times.dropFirst()) where b - a < BackupSchedule.shortestPause {
            throw ParseError("backups cannot run more than once a minute; changes between backups are saved continuously")
        }
    }

    private static let short = [
        "minutely": "*-*-* *:*:00", "hourly": "*-*-* *:00:00", "daily": "*-*-* 00:00:00", "weekly": "Mon *-*-* 00:00:00",
        "monthly": "*-*-01 00:00:00", "quarterly": "*-01,04,07,10-01 00:00:00", "semiannually": "*-01,07-01 00:00:00",
        "yearly": "*-01-01 00:00:00", "annually": "*-01-01 00:00:00",
    ]

    // MARK: Queries

    /// The first time due after this second (since 1970); nil when there is none.
    package func next(after second: Int64) -> Int64? {
        find(from: second, by: 1) { day in times.first { day + Int64($0) > second }.map { day + Int64($0) } }
    }

    /// The last time due up to and including this second.
    package func last(until second: Int64) -> Int64? {
        find(from: second, by: -1) { day in times.last { day + Int64($0) <= second }.map { day + Int64($0) } }
    }

    /// Searches day by day, for at most 41 years. That covers the longest possible gap: between two leap days on the same weekday.
    private func find(from second: Int64, by step: Int64, _ pick: (Int64) -> Int64?) -> Int64? {
        var day = CivilTime.floor(second, 86_400).quotient
        for _ in 0..<(41 * 366) {
            let date = CivilTime(day * 86_400)
            if (years?.contains(date.year) ?? true) && months.contains(date.month) && days.contains(date.day)
                && weekdays.contains(date.weekday), let found = pick(day * 86_400)
            {
                return found
            }
            day += step
            if day < 0 { return nil }
        }
        return nil
    }

    // MARK: Parsing

    private static let names = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"]

    private static func weekdays(_ text: String) throws(ParseError) -> Set<Int> {
        var found: Set<Int> = []
        for part in text.split(separator: ",", omittingEmptySubsequences: false) {
            var ends: [Int] = []
            for name in halves(part, "..") {
                guard let day = names.firstIndex(where: { $0 == name.lowercased().prefix(3) }), name.count >= 3 else {
                    throw ParseError("\"\(name)\" is not a day of the week; write Mon, Tue, Wed, Thu, Fri, Sat or Sun")
                }
                ends.append(day)
            }
            guard let first = ends.first, let last = ends.last else { continue }
            // A range such as Sat..Mon continues into the next week.
            for day in first...(last < first ? last + 7 : last) { found.insert(day % 7) }
        }
        return found
    }

    private static func date(_ text: String) throws(ParseError) -> (years: [Int]?, months: [Int], days: [Int]) {
        guard !text.contains("~") else { throw ParseError("days counted from the end of a month (~) are not supported") }
        let parts = text.split(separator: "-", omittingEmptySubsequences: false).map(String.init)
        guard parts.count == 2 || parts.count == 3 else { throw ParseError("\"\(text)\" is not a date; write *-*-*, or year-month-day") }
        let years = parts.count == 3 && parts[0] != "*" ? try numbers(parts[0], 1970...2199, "year") : nil
        return (years, try numbers(parts[parts.count - 2], 1...12, "month"), try numbers(parts[parts.count - 1], 1...31, "day"))
    }

    private static func times(_ text: String) throws(ParseError) -> [Int] {
        let parts = text.split(separator: ":", omittingEmptySubsequences: false).map(String.init)
        guard parts.count == 2 || parts.count == 3 else { throw ParseError("\"\(text)\" is not a time; write hour:minute") }
        let hours = try numbers(parts[0], 0...23, "hour")
        let minutes = try numbers(parts[1], 0...59, "minute")
        let seconds = parts.count == 3 ? try numbers(parts[2], 0...59, "second") : [0]
        return hours.flatMap { hour in minutes.flatMap { minute in seconds.map { hour * 3600 + minute * 60 + $0 } } }
    }

    /// Reads `*`, `7`, `1,15`, `1..5`, `0/20`, `*/2` and `8..18/2`, and returns each number once, in ascending order.
    private static func numbers(_ text: String, _ range: ClosedRange<Int>, _ kind: String) throws(ParseError) -> [Int] {
        var found: Set<Int> = []
        for part in text.split(separator: ",", omittingEmptySubsequences: false) {
            let halvesOfStep = halves(part, "/")
            let ends = halves(Substring(halvesOfStep[0]), "..")
            let refusal = ParseError(
                "\"\(part)\" is not a valid \(kind); allowed: \(range.lowerBound) to \(range.upperBound), *, a..b, a/step")
            let (first, last): (Int, Int)
            if ends == ["*"] {
                (first, last) = (range.lowerBound, range.upperBound)
            } else {
                guard let a = number(ends[0], range), let b = number(ends[ends.count - 1], range), a <= b else { throw refusal }
                (first, last) = (a, ends.count == 1 && halvesOfStep.count == 2 ? range.upperBound : b)
            }
            guard halvesOfStep.count == 1 || number(halvesOfStep[1], 1...range.upperBound) != nil else { throw refusal }
            let step = halvesOfStep.count == 2 ? number(halvesOfStep[1], 1...range.upperBound) ?? 1 : 1
            found.formUnion(stride(from: first, through: last, by: step))
        }
        return found.sorted()
    }

    private static func number(_ text: String, _ range: ClosedRange<Int>) -> Int? {
        guard !text.isEmpty, text.utf8.count <= 4, text.utf8.allSatisfy({ (0x30...0x39).contains($0) }) else { return nil }
        return Int(text).flatMap { range.contains($0) ? $0 : nil }
    }

    /// Splits a text at the first separator, if it has one.
    private static func halves(_ text: Substring, _ separator: String) -> [String] {
        var at = text.startIndex
        while at < text.endIndex {
            if text[at...].hasPrefix(separator) {
                return [String(text[..<at]), String(text[text.index(at, offsetBy: separator.count)...])]
            }
            at = text.index(after: at)
        }
        return [String(text)]
    }
}
