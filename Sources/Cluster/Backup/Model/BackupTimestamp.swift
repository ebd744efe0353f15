// A point in time as people write it: `2026-12-18T14:03:20Z`. Nothing here reads a clock; the caller supplies the time.

import Primitives

package struct BackupTimestamp: Hashable, Comparable, Sendable, CustomStringConvertible {
    /// The time since 1970 in UTC.
    package var nanoseconds: Int64

    package init(nanoseconds: Int64) { self.nanoseconds = nanoseconds }
    package init(seconds: Int64) { nanoseconds = seconds &* 1_000_000_000 }

    package static func < (a: BackupTimestamp, b: BackupTimestamp) -> Bool { a.nanoseconds < b.nanoseconds }

    /// Whole seconds, rounded down.
    package var seconds: Int64 { CivilTime.floor(nanoseconds, 1_000_000_000).quotient }

    /// With as many decimals as needed: `2026-12-18T14:03:20.25Z`.
    package var description: String {
        var text = CivilTime(seconds).text
        let fraction = CivilTime.floor(nanoseconds, 1_000_000_000).remainder
        guard fraction != 0 else { return text + "Z" }
        var digits = String(1_000_000_000 + fraction).dropFirst()
        while digits.last == "0" { digits.removeLast() }
        text += "." + digits
        return text + "Z"
    }

    /// A form for file names, to the second: `20261218T140320Z`.
    package var compact: String { CivilTime(seconds).text.filter { $0 != "-" && $0 != ":" } + "Z" }

    /// Reads RFC 3339, also with a blank instead of the T. A time without a zone is refused, because it could mean any zone.
    package static func parse(_ text: String) -> BackupTimestamp? {
        var reader = DigitReader(text)
        guard let year = reader.number(4), reader.take("-"), let month = reader.number(2), reader.take("-"), let day = reader.number(2),
            reader.take("T") || reader.take("t") || reader.take(" "),
            let hour = reader.number(2), reader.take(":"), let minute = reader.number(2), reader.take(":"),
            let second = reader.number(2)
        else { return nil }
        var fraction: Int64 = 0
        if reader.take(".") {
            guard let digits = reader.fraction() else { return nil }
            fraction = digits
        }
        guard let offset = reader.zone(), reader.isAtEnd,
            year <= CivilTime.lastYearInNanoseconds,
            let time = CivilTime(year: year, month: month, day: day, hour: hour, minute: minute, second: second)
        else { return nil }
        return Int64(exactly: Int128(time.unixSeconds - offset) * 1_000_000_000 + Int128(fraction)).map(BackupTimestamp.init(nanoseconds:))
    }

    /// Reads what `compact` writes.
    package static func parse(compact text: some StringProtocol) -> BackupTimestamp? {
        var reader = DigitReader(String(text))
        guard let year = reader.number(4), let month = reader.number(2), let day = reader.number(2), reader.take("T"),
            let hour = reader.number(2), let minute = reader.number(2), let second = reader.number(2), reader.take("Z"), reader.isAtEnd,
            year <= CivilTime.lastYearInNanoseconds,
            let time = CivilTime(year: year, month: month, day: day, hour: hour, minute: minute, second: second)
        else { return nil }
        return BackupTimestamp(seconds: time.unixSeconds)
    }
}

/// Reads numbers of fixed width and the separators between them.
private struct DigitReader {
    private var rest: Substring.UTF8View

    init(_ text: String) { rest = text[...].utf8 }

    var isAtEnd: Bool { rest.isEmpty }

    mutating func take(_ sign: Unicode.Scalar) -> Bool {
        guard let first = rest.first, UInt32(first) == sign.value else { return false }
        rest = rest.dropFirst()
        return true
    }

    mutating func number(_ width: Int) -> Int? {
        let digits = rest.prefix(width)
        guard digits.count == width, digits.allSatisfy({ (0x30...0x39).contains($0) }) else { return nil }
        rest = rest.dropFirst(width)
        return digits.reduce(0) { $0 * 10 + Int($1 - 0x30) }
    }

    /// Nanoseconds; one to nine digits.
    mutating func fraction() -> Int64? {
        let digits = rest.prefix { (0x30...0x39).contains($0) }
        guard (1...9).contains(digits.count) else { return nil }
        rest = rest.dropFirst(digits.count)
        var value = digits.reduce(Int64(0)) { $0 * 10 + Int64($1 - 0x30) }
        for _ in digits.count..<9 { value *= 10 }
        return value
    }

    /// Seconds east of Greenwich.
    mutating func zone() -> Int64? {
        if take("Z") || take("z") { return 0 }
        let isEast = take("+")
        guard isEast || take("-"), let hours = number(2), take(":"), let minutes = number(2), hours < 24, minutes < 60 else { return nil }
        let offset = Int64(hours * 3600 + minutes * 60)
        return isEast ? offset : -offset
    }
}
