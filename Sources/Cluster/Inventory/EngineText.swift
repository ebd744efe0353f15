// Changes the engine setting in the text of an inventory. The text is edited in place, not regenerated, to preserve the user's comments and
// key order.

extension Inventory {
    /// Returns `text`, the source of this inventory, with the engine set to `wanted`. The caller must parse the result to check it, because
    /// unusual YAML may defeat this edit.
    package func text(_ text: String, withEngine wanted: String) -> String {
        guard wanted != (engine.binary == nil ? "covey" : "etcd") else { return text }
        var lines = text.split(separator: "\n", omittingEmptySubsequences: false).map { Array($0.unicodeScalars) }
        if let place = resolved.find("spec.server.engine")?.place {
            Self.replace(at: place, in: &lines, by: wanted)
        } else if let place = resolved.find("spec.server")?.place {
            Self.insert("engine: \(wanted)", at: place, in: &lines)
        } else if let place = resolved.find("spec")?.place {
            Self.insert("server: {engine: \(wanted)}", at: place, in: &lines)
        }
        return lines.map { String(String.UnicodeScalarView($0)) }.joined(separator: "\n")
    }

    /// Replaces the word at this source position, and keeps any quotes around it.
    private static func replace(at place: SourcePosition, in lines: inout [[Unicode.Scalar]], by word: String) {
        guard let line = lines.indices.contains(place.line - 1) ? lines[place.line - 1] : nil, place.column <= line.count else { return }
        let rest = line[(place.column - 1)...]
        let start = rest.firstIndex { $0 != "\"" && $0 != "'" } ?? rest.startIndex
        let end = rest[start...].firstIndex { !$0.properties.isAlphabetic } ?? rest.endIndex
        lines[place.line - 1].replaceSubrange(start..<end, with: word.unicodeScalars)
    }

    /// Inserts `entry` as the first key of the YAML mapping at this position: after its opening brace, or on a new line.
    private static func insert(_ entry: String, at place: SourcePosition, in lines: inout [[Unicode.Scalar]]) {
        guard let line = lines.indices.contains(place.line - 1) ? lines[place.line - 1] : nil, place.column <= line.count else { return }
        if line[place.column - 1] == "{" {
            let isEmpty = line[place.column...].first { $0 != " " } == "}"
            lines[place.line - 1].insert(contentsOf: (entry + (isEmpty ? "" : ", ")).unicodeScalars, at: place.column)
        } else {
            let indentation = String(repeating: " ", count: place.column - 1)
            lines.insert(Array((indentation + entry).unicodeScalars), at: place.line - 1)
        }
    }
}
