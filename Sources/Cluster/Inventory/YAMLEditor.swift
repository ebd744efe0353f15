// Sets or removes one key in YAML text, and leaves comments, order and style as they are. An edit can have side effects through anchors,
// so the caller must verify the meaning of the result.

import YAML

struct YAMLEditor {
    enum Value {
        /// Text that is safe without quotes.
        case word(String)
        /// Text that is always quoted.
        case string(String)
        case integer(Int64)

        var text: String {
            switch self {
            case .word(let text), .string(let text): text
            case .integer(let number): String(number)
            }
        }
    }

    private typealias Entry = (key: YAMLNode, value: YAMLNode)

    private var scalars: [Unicode.Scalar]
    private var lineStarts: [Int]
    private let root: YAMLNode

    init(_ text: String) throws(YAMLError) {
        guard let root = try YAMLNode.parse(Array(text.utf8)) else { throw YAMLError(line: 1, problem: "the document is empty") }
        self.root = root
        let scalars = Array(text.unicodeScalars)
        self.scalars = scalars
        // Count as libyaml does: a byte order mark has no column, and CRLF is one line break.
        lineStarts = [scalars.first == "\u{feff}" ? 1 : 0]
        for (index, scalar) in scalars.enumerated() where Self.isBreak(scalar) {
            if scalar != "\r" || scalars.dropFirst(index + 1).first != "\n" { lineStarts.append(index + 1) }
        }
    }

    // MARK: Setting

    /// Creates missing mappings on the way. If the key's parent is a scalar, that becomes the value of the key `shorthand`.
    func setting(_ path: [String], to value: Value, shorthand: String? = nil) throws(YAMLError) -> String {
        var mapping = root
        for (depth, name) in path.enumerated() {
            let rest = path[(depth + 1)...]
            guard let index = index(of: name, in: mapping) else {
                return appending("\(key(name)): \(nested(rest, value))", to: mapping)
            }
            let entry = entries(mapping)[index]
            let range = valueRange(entry)
            if range.isEmpty { return replacing(end(entry.key)..<range.upperBound, with: ": " + nested(rest, value)) }
            if rest.isEmpty { return replacing(range, with: scalar(value, like: scalars[range.lowerBound])) }
            if entry.value.scalar == .null { return replacing(range, with: nested(rest, value)) }
            if case .scalar(let text, let isPlain) = entry.value.content, let shorthand, let last = rest.first, rest.count == 1 {
                // Block scalars, and plain scalars with a colon, are not valid in a flow mapping.
                let isBlock = scalars[range].contains(where: Self.isBreak)
                let old = isBlock || (isPlain && text.contains(":")) ? QuotedScalar.text(text) : source(range)
                return replacing(range, with: "{\(key(shorthand)): \(old), \(key(last)): \(scalar(value))}")
            }
            guard case .mapping = entry.value.content, !isAlias(entry) else {
                throw YAMLError(line: entry.key.line, problem: "\(name) is not written as a mapping")
            }
            mapping = entry.value
        }
        throw YAMLError(line: 1, problem: "no key was given")
    }

    private func appending(_ text: String, to mapping: YAMLNode) -> String {
        guard let last = entries(mapping).last else { return inserting(text, at: end(mapping) - 1) }
        let indent = scalars[lineStart(start(last.key))..<start(last.key)]
        let after = valueRange(last).upperBound
        let newLine = newline + String(repeating: " ", count: indent.count)
        guard mapping.isFlow else { return inserting(newLine + text, at: lineEnd(after)) }
        return inserting("," + (indent.allSatisfy(Self.isBlank) ? newLine : " ") + text, at: after)
    }

    private var isJSON: Bool { root.isFlow && entries(root).first.map { scalars[start($0.key)] == "\"" } == true }
    private var newline: String { scalars.first(where: Self.isBreak) == "\r" ? "\r\n" : "\n" }
    private func key(_ name: String) -> String { scalar(.word(name)) }

    private func nested(_ path: ArraySlice<String>, _ value: Value) -> String {
        path.reversed().reduce(scalar(value)) { "{\(key($1)): \($0)}" }
    }

    /// `first` is the first character of the value that is replaced, whose quotes are kept.
    private func scalar(_ value: Value, like first: Unicode.Scalar? = nil) -> String {
        switch value {
        case .integer: value.text
        case .string(let text): QuotedScalar.text(text)
        case .word(let word): first == "'" ? "'\(word)'" : first == "\"" || isJSON ? QuotedScalar.text(word) : word
        }
    }

    // MARK: Removing

    /// Returns the text unchanged if the key does not exist.
    func removing(_ path: [String]) -> String {
        let parent = path.dropLast().reduce(Optional(root)) { $0?[$1] }
        guard let mapping = parent, let name = path.last, let index = index(of: name, in: mapping) else { return source(scalars.indices) }
        let all = entries(mapping)
        var range = start(all[index].key)..<valueRange(all[index]).upperBound
        if !mapping.isFlow && all.count == 1 { return replacing(range, with: "{}") }
        var result = scalars
        var commaBefore: Int?
        if mapping.isFlow {
            if let comma = comma(after: range.upperBound) {
                range = range.lowerBound..<(scalars[(comma + 1)...].firstIndex { !Self.isBlank($0) } ?? scalars.count)
            } else if index > 0 {
                commaBefore = comma(after: valueRange(all[index - 1]).upperBound)
            }
        }
        let first = lineStart(range.lowerBound)
        let last = lineEnd(range.upperBound)
        let following = scalars[range.upperBound..<last].first { !Self.isBlank($0) }
        if scalars[first..<range.lowerBound].allSatisfy(Self.isBlank) {
            // An entry that has its lines to itself is removed with them, including the comment after it.
            if following == nil || following == "#" { range = first..<(lineStarts.first { $0 > last } ?? scalars.count) }
        } else if let comma = commaBefore, scalars[(comma + 1)..<range.lowerBound].allSatisfy(Self.isBlank) {
            range = (comma + 1)..<range.upperBound
        }
        result.removeSubrange(range)
        if let commaBefore { result.remove(at: commaBefore) }
        return String(String.UnicodeScalarView(result))
    }

    /// The position of the next token if it is a comma.
    private func comma(after position: Int) -> Int? {
        let next = token(from: position)
        return next < scalars.count && scalars[next] == "," ? next : nil
    }

    // MARK: Positions

    private func entries(_ node: YAMLNode) -> [Entry] { if case .mapping(let entries) = node.content { entries } else { [] } }

    private func index(of name: String, in mapping: YAMLNode) -> Int? {
        entries(mapping).firstIndex { if case .scalar(name, _) = $0.key.content { true } else { false } }
    }

    private func offset(line: Int, column: Int) -> Int {
        line <= lineStarts.count ? min(lineStarts[line - 1] + column - 1, scalars.count) : scalars.count
    }

    private func start(_ node: YAMLNode) -> Int { offset(line: node.line, column: node.column) }

    /// The position after the node's last character. libyaml ends a block at the next token, after any comments.
    private func end(_ node: YAMLNode) -> Int {
        if !node.isFlow, let last = entries(node).last { return valueRange(last).upperBound }
        if !node.isFlow, case .sequence(let items) = node.content, let last = items.last {
            // An alias has the position of its anchor.
            return start(last) < start(node) ? lineEnd(start(node)) : end(last)
        }
        var position = offset(line: node.endLine, column: node.endColumn)
        while position > start(node), Self.isBlank(scalars[position - 1]) || Self.isBreak(scalars[position - 1]) { position -= 1 }
        return position
    }

    private func isAlias(_ entry: Entry) -> Bool { start(entry.value) < start(entry.key) }

    private func valueRange(_ entry: Entry) -> Range<Int> {
        guard isAlias(entry) else { return start(entry.value)..<max(start(entry.value), end(entry.value)) }
        let first = token(from: min(token(from: end(entry.key)) + 1, scalars.count))
        let last = scalars[first...].firstIndex { Self.isBlank($0) || Self.isBreak($0) || $0 == "," || $0 == "}" }
        return first..<(last ?? scalars.count)
    }

    /// Skips white space and comments.
    private func token(from start: Int) -> Int {
        var position = start
        while position < scalars.count {
            let scalar = scalars[position]
            guard scalar == "#" || Self.isBlank(scalar) || Self.isBreak(scalar) else { break }
            position = scalar == "#" ? lineEnd(position) : position + 1
        }
        return position
    }

    private func lineStart(_ position: Int) -> Int { lineStarts.last { $0 <= position } ?? 0 }
    private func lineEnd(_ position: Int) -> Int { scalars[position...].firstIndex(where: Self.isBreak) ?? scalars.count }
    private static func isBlank(_ scalar: Unicode.Scalar) -> Bool { scalar == " " || scalar == "\t" }
    private static func isBreak(_ scalar: Unicode.Scalar) -> Bool { [0x0a, 0x0d, 0x85, 0x2028, 0x2029].contains(scalar.value) }

    private func source(_ range: Range<Int>) -> String { String(String.UnicodeScalarView(scalars[range])) }
    private func inserting(_ text: String, at position: Int) -> String { replacing(position..<position, with: text) }

    private func replacing(_ range: Range<Int>, with text: String) -> String {
        source(0..<range.lowerBound) + text + source(range.upperBound..<scalars.count)
    }
}
