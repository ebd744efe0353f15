import Primitives

/// Formats a table for people, with two spaces between the columns. The last column is not padded.
package enum TextTable {
    package static func text(_ all: [[String]]) -> String {
        // Line breaks within a cell would break the table.
        let rows = all.map { $0.map(ControlCharacterEscaping.line) }
        let count = rows.map(\.count).max() ?? 0
        let widths = (0..<count).map { column in rows.map { $0.count > column ? $0[column].count : 0 }.max() ?? 0 }
        return rows.map { row in
            var line = ""
            for (i, cell) in row.enumerated() {
                line += cell
                if i < row.count - 1 { line += String(repeating: " ", count: widths[i] - cell.count + 2) }
            }
            return line + "\n"
        }.joined()
    }
}
