// Prints lists: a table for people, or with -o json the same facts under stable names, with times in seconds since 1970.

import CLI
import IO
import Inventory
import JSON
import Operations
import Rules

struct TableOutput {
    private var rows: [[String]]
    private(set) var items: [JSONValue] = []

    init(_ titles: [String]) { rows = [titles] }

    /// `facts`: nil for a row that appears only in the table.
    mutating func add(_ cells: [String], _ facts: KeyValuePairs<String, JSONValue>?) {
        rows.append(cells)
        if let facts { items.append(.object(facts.map { .init($0.key, $0.value) })) }
    }

    var isEmpty: Bool { rows.count == 1 }
    var text: String { TextTable.text(rows) }
    var json: JSONValue { .array(items) }
}
