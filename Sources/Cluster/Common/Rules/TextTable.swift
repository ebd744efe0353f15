import Primitives
import Synchronization

/// Formats a table for people, with two spaces between the columns. The last column is not padded.
package enum TextTable {
    /// The width of the terminal, if the output goes to one.
    package static let widthMax = Atomic(Int.max)

    /// The columns that do not fit continue in further tables, each of which repeats the first column.
    package static func text(_ all: [[String]], widthMax: Int = widthMax.load(ordering: .relaxed)) -> String {
        // Line breaks within a cell would break the table.
        let rows = all.map { $0.map(ControlCharacterEscaping.line) }
        let count = rows.map(\.count).max() ?? 0
        let widths = (0..<count).map { column in rows.map { $0.count > column ? $0[column].count : 0 }.max() ?? 0 }
        var tables = [[0]]
        for column in widths.indices.dropFirst() {
            let last = tables[tables.count - 1]
            if last.count > 1, last.reduce(widths[column], { $0 + widths[$1] + 2 }) > widthMax { tables.append([0]) }
            tables[tables.count - 1].append(column)
        }
        return tables.map { columns in
            rows.map { row in
                let shown = columns.filter(row.indices.contains)
                return shown.map { row[$0] + String(repeating: " ", count: $0 == shown.last ? 0 : widths[$0] - row[$0].count + 2) }
                    .joined() + "\n"
            }.joined()
        }.joined(separator: "\n")
    }
}
