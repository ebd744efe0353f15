// Parses and formats sizes with a unit, as written in an inventory or a flag value: `8GiB`, `512MB`.

package enum SizeLiteral {
    private static let units: [(name: String, bytes: Int64)] = [
        ("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("TB", 1_000_000_000_000),
        ("GB", 1_000_000_000), ("MB", 1_000_000), ("kB", 1_000), ("KB", 1_000), ("B", 1),
    ]

    package static let pattern = "^[0-9]+ ?([KMGT]iB|[kKMGT]?B)?$"

    /// The size in bytes; nil when the text is not a size. A plain number means bytes.
    package static func parse(_ text: String) -> Int64? {
        let unit = units.first { text.hasSuffix($0.name) }
        var digits = text.dropLast(unit?.name.count ?? 0)
        if digits.last == " " { digits = digits.dropLast() }
        guard !digits.isEmpty, digits.utf8.allSatisfy({ (0x30...0x39).contains($0) }), let number = Int64(digits) else {
            return nil
        }
        let (bytes, overflow) = number.multipliedReportingOverflow(by: unit?.bytes ?? 1)
        return overflow ? nil : bytes
    }

    /// Uses the largest unit that fits exactly: `8GiB`, `1536MiB`, `1000B`.
    package static func format(_ bytes: Int64) -> String {
        for unit in units where unit.name.hasSuffix("iB") && bytes >= unit.bytes && bytes % unit.bytes == 0 {
            return "\(bytes / unit.bytes)\(unit.name)"
        }
        return "\(bytes)B"
    }
}
