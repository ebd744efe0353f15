// Parses and formats durations in an inventory: `100ms`, `1h30m`, `30d`, `10y`. For sizes, see `SizeLiteral`.

import CLI

package enum DurationText {
    static let day: Int64 = 86_400 * GoDuration.second
    private static let long: [(name: Character, nanoseconds: Int64)] = [("y", 365 * day), ("w", 7 * day), ("d", day)]

    static let pattern = "^([0-9]+(y|w|d))*([0-9]+(\\.[0-9]+)?(h|m|s|ms|us))*$"

    /// Parses a duration into nanoseconds, or returns nil. Accepts Go's notation, optionally preceded by years (365 days), weeks and days.
    package static func parse(_ text: String) -> Int64? {
        var rest = text[...]
        var total: Int64 = 0
        var found = false
        while let end = rest.firstIndex(where: { !($0.isASCII && $0.isNumber) }), end > rest.startIndex,
            let unit = long.first(where: { $0.name == rest[end] }), let number = Int64(rest[..<end])
        {
            let (part, over1) = number.multipliedReportingOverflow(by: unit.nanoseconds)
            let (sum, over2) = total.addingReportingOverflow(part)
            if over1 || over2 { return nil }
            total = sum
            found = true
            rest = rest[rest.index(after: end)...]
        }
        if rest.isEmpty { return found ? total : nil }
        // The error can be dropped, because the caller explains what a duration looks like.
        guard let first = rest.first, first.isASCII, first.isNumber, let more = try? GoDuration.parse(String(rest))
        else {
            return nil
        }
        let (sum, overflow) = total.addingReportingOverflow(more)
        return overflow ? nil : sum
    }

    /// `30d`, `1h`, `1h30m`, `100ms`.
    package static func format(_ nanoseconds: Int64) -> String {
        if nanoseconds == 0 { return "0s" }
        for unit in long
        where nanoseconds >= unit.nanoseconds && nanoseconds % unit.nanoseconds == 0 && unit.name != "w" {
            return "\(nanoseconds / unit.nanoseconds)\(unit.name)"
        }
        var text = GoDuration.format(nanoseconds)
        if text.hasSuffix("m0s") { text.removeLast(2) }
        if text.hasSuffix("h0m") { text.removeLast(2) }
        return text
    }
}
