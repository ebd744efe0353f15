// Tables as drawn since 3.7: with box-drawing characters, cells aligned to the right, and no line breaks in cells.
//
//     ┌─────────────────┬────────────┐
//     │    ENDPOINT     │    HASH    │
//     ├─────────────────┼────────────┤
//     │ 127.0.0.1:23790 │ 1084519789 │
//     └─────────────────┴────────────┘

package struct BoxTable {
    private let header: [String]
    private let rows: [[String]]
    private let widths: [Int]

    package init(_ header: [String], _ rows: [[String]]) {
        let titles = header.map { $0.uppercased() }
        let cells = rows.map { row in row.map(BoxTable.trimmed) }
        self.header = titles
        self.rows = cells
        widths = titles.indices.map { column in ([titles] + cells).map { BoxTable.width($0[column]) }.max() ?? 0 }
    }

    package var text: String {
        let titles = zip(header, widths).map { title, width in
            let missing = width - BoxTable.width(title)
            // If the number of blanks is odd, the extra one is on the right.
            return BoxTable.blanks(missing / 2) + title + BoxTable.blanks(missing - missing / 2)
        }
        let lines = rows.map { row in line(zip(row, widths).map { BoxTable.blanks($1 - BoxTable.width($0)) + $0 }) }
        return rule("┌", "┬", "┐") + line(titles) + (rows.isEmpty ? "" : rule("├", "┼", "┤") + lines.joined()) + rule("└", "┴", "┘")
    }

    private func rule(_ left: String, _ middle: String, _ right: String) -> String {
        left + widths.map { String(repeating: "─", count: $0 + 2) }.joined(separator: middle) + right + "\n"
    }

    private func line(_ cells: [String]) -> String { "│" + cells.map { " \($0) │" }.joined() + "\n" }

    private static func blanks(_ count: Int) -> String { String(repeating: " ", count: max(0, count)) }
    private static func width(_ text: String) -> Int { text.unicodeScalars.count }

    private static func trimmed(_ text: String) -> String {
        var rest = text[...]
        while rest.first == " " { rest = rest.dropFirst() }
        while rest.last == " " { rest = rest.dropLast() }
        return String(rest)
    }
}
