// A YAML document as a tree that remembers the position of every value, so that an error can name the line. JSON is valid YAML,
// too. Aliases are copied; depth and size are limited, because a small file of aliases can describe an enormous tree.

import CYAML
import Primitives

package struct YAMLNode: Sendable {
    package indirect enum Content: Sendable {
        /// `plain`: the value has no quotes, so it may also mean a number, a boolean or null.
        case scalar(String, plain: Bool)
        case sequence([YAMLNode])
        case mapping([(key: YAMLNode, value: YAMLNode)])
    }

    package static let depthMax = 64
    package static let nodesMax = 100_000

    package var content: Content
    /// The line number, counted from 1.
    package var line: Int
    package var column: Int
    /// The position after the node. For a block collection it is that of the next token.
    package var endLine = 1
    package var endColumn = 1
    /// Whether the node is a collection in braces or brackets.
    package var isFlow = false

    package init(_ content: Content, line: Int = 1, column: Int = 1) {
        self.content = content
        self.line = line
        self.column = column
    }

    /// Parses a YAML document; nil if it is empty.
    package static func parse(_ bytes: Bytes) throws(YAMLError) -> YAMLNode? {
        try unsafe withParser(bytes, checkSize)
        return try unsafe withParser(bytes, load)
    }

    private static func withParser<Value>(_ bytes: Bytes, _ body: (inout yaml_parser_t) throws(YAMLError) -> Value) throws(YAMLError)
        -> Value
    {
        var parser = unsafe yaml_parser_t()
        guard unsafe yaml_parser_initialize(&parser) == 1 else { throw YAMLError(line: 0, problem: "out of memory") }
        defer { unsafe yaml_parser_delete(&parser) }
        // The parser reads from this buffer until the parser is deleted.
        let result: Result<Value, YAMLError> = unsafe bytes.withUnsafeBufferPointer { buffer in
            unsafe yaml_parser_set_input_string(&parser, buffer.baseAddress, buffer.count)
            do throws(YAMLError) { return .success(unsafe try body(&parser)) } catch { return .failure(error) }
        }
        return try result.get()
    }

    /// The meaning of a plain scalar: `null`, a boolean, a number or text.
    package enum Scalar: Equatable, Sendable {
        case null
        case bool(Bool)
        /// The number exactly as it was written.
        case number(String)
        case text(String)
    }

    package var scalar: Scalar? {
        guard case .scalar(let text, let plain) = content else { return nil }
        return plain ? YAMLNode.resolve(text) : .text(text)
    }

    package subscript(_ key: String) -> YAMLNode? {
        guard case .mapping(let entries) = content else { return nil }
        return entries.first { if case .scalar(key, _) = $0.key.content { true } else { false } }?.value
    }

    /// The tree as etcd reads its configuration file: `<<` merges other mappings, keys match in any case, and the last value counts.
    /// Whole numbers become decimal digits. A key in two spellings is refused, because etcd mixes their values.
    package func asEtcdReadsIt() throws(YAMLError) -> YAMLNode {
        if case .scalar(let text, plain: true) = content, let number = YAMLNode.wholeNumber(text) {
            return YAMLNode(.scalar(String(number), plain: true), line: line, column: column)
        }
        guard case .mapping(let entries) = content else { return self }
        var all: [(key: YAMLNode, value: YAMLNode)] = []
        var seen: [String: (spelling: String, place: Int)] = [:]
        for (key, value) in entries.flatMap(YAMLNode.merged) {
            guard case .scalar(let name, let plain) = key.content else { continue }
            let lowercase = YAMLNode(.scalar(name.lowercased(), plain: plain), line: key.line, column: key.column)
            let entry = (lowercase, try value.asEtcdReadsIt())
            if let (spelling, place) = seen[name.lowercased()] {
                guard spelling == name else { throw YAMLError(line: key.line, problem: "\(name) repeats \(spelling); keep one of them") }
                all[place] = entry
            } else {
                seen[name.lowercased()] = (name, all.count)
                all.append(entry)
            }
        }
        var result = self
        result.content = .mapping(all)
        return result
    }

    /// Reads 8_000, 0x1f, 017, and 8e+09, which is how Helm writes large integers.
    private static func wholeNumber(_ text: String) -> Int64? {
        let digits = text.filter { $0 != "_" }
        guard text.first != "_", isNumber(digits) || digits.hasPrefix("0b") else { return nil }
        for (prefix, radix) in [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)] where digits.hasPrefix(prefix) {
            if let number = Int64(digits.dropFirst(prefix.count), radix: radix) { return number }
        }
        return Int64(digits) ?? Double(digits).flatMap(Int64.init(exactly:))
    }

    /// The entries that a merge key stands for, those that take precedence last. Any other entry stands for itself.
    private static func merged(_ entry: (key: YAMLNode, value: YAMLNode)) -> [(key: YAMLNode, value: YAMLNode)] {
        guard case .scalar("<<", plain: true) = entry.key.content else { return [entry] }
        switch entry.value.content {
        case .mapping(let entries): return entries.flatMap(merged)
        case .sequence(let items): return items.reversed().flatMap { merged((entry.key, $0)) }
        case .scalar: return [entry]
        }
    }

    /// Follows YAML 1.1 like etcd's parser, so `y`, `yes` and `on` are booleans.
    private static func resolve(_ text: String) -> Scalar {
        switch text {
        case "", "~", "null", "Null", "NULL": return .null
        case "y", "Y", "yes", "Yes", "YES", "true", "True", "TRUE", "on", "On", "ON": return .bool(true)
        case "n", "N", "no", "No", "NO", "false", "False", "FALSE", "off", "Off", "OFF": return .bool(false)
        default: return isNumber(text) ? .number(text) : .text(text)
        }
    }

    private static func isNumber(_ text: String) -> Bool {
        let body = text.first == "-" || text.first == "+" ? text.dropFirst() : text[...]
        guard let first = body.first, first.isASCII, first.isNumber || first == "." else { return false }
        return Double(body) != nil || (body.hasPrefix("0x") && UInt64(body.dropFirst(2), radix: 16) != nil)
            || (body.hasPrefix("0o") && UInt64(body.dropFirst(2), radix: 8) != nil)
    }

    // MARK: libyaml

    private static let tooLarge = "document is too large or nested too deeply"

    /// The time to load a document grows with the square of its depth, so the limits are checked on a stream of events first.
    private static func checkSize(_ parser: inout yaml_parser_t) throws(YAMLError) {
        var depth = 0
        for _ in 0..<2 * nodesMax {
            var event = unsafe yaml_event_t()
            guard unsafe yaml_parser_parse(&parser, &event) == 1 else { throw unsafe damage(parser) }
            defer { unsafe yaml_event_delete(&event) }
            switch unsafe event.type {
            case YAML_SEQUENCE_START_EVENT, YAML_MAPPING_START_EVENT: depth += 1
            case YAML_SEQUENCE_END_EVENT, YAML_MAPPING_END_EVENT: depth -= 1
            case YAML_DOCUMENT_END_EVENT, YAML_STREAM_END_EVENT: return
            default: break
            }
            if depth > depthMax + 1 { break }
        }
        throw YAMLError(line: unsafe Int(parser.mark.line) + 1, problem: tooLarge)
    }

    private static func load(_ parser: inout yaml_parser_t) throws(YAMLError) -> YAMLNode? {
        var document = unsafe yaml_document_t()
        guard unsafe yaml_parser_load(&parser, &document) == 1 else { throw unsafe damage(parser) }
        defer { unsafe yaml_document_delete(&document) }
        guard let root = unsafe yaml_document_get_root_node(&document) else { return nil }
        var budget = nodesMax
        return unsafe try build(root, &document, depth: 0, budget: &budget)
    }

    private static func build(
        _ node: UnsafeMutablePointer<yaml_node_t>, _ document: inout yaml_document_t, depth: Int, budget: inout Int
    ) throws(YAMLError) -> YAMLNode {
        let line = unsafe Int(node.pointee.start_mark.line) + 1
        let column = unsafe Int(node.pointee.start_mark.column) + 1
        budget -= 1
        if budget < 0 || depth > depthMax { throw YAMLError(line: line, problem: tooLarge) }
        let content: Content
        var isFlow = false
        switch unsafe node.pointee.type {
        case YAML_SCALAR_NODE:
            let scalar = unsafe node.pointee.data.scalar
            // Each alias of a scalar is a copy.
            budget -= unsafe scalar.length / 64
            let bytes = unsafe UnsafeBufferPointer(start: scalar.value, count: scalar.length)
            content = unsafe .scalar(
                String(decoding: bytes, as: UTF8.self), plain: scalar.style == YAML_PLAIN_SCALAR_STYLE)
        case YAML_SEQUENCE_NODE:
            var items: [YAMLNode] = []
            var item = unsafe node.pointee.data.sequence.items.start
            while let current = unsafe item, unsafe current < node.pointee.data.sequence.items.top {
                items.append(unsafe try child(current.pointee, &document, depth, &budget))
                unsafe item = current + 1
            }
            content = .sequence(items)
            isFlow = unsafe node.pointee.data.sequence.style == YAML_FLOW_SEQUENCE_STYLE
        case YAML_MAPPING_NODE:
            var entries: [(key: YAMLNode, value: YAMLNode)] = []
            var pair = unsafe node.pointee.data.mapping.pairs.start
            while let current = unsafe pair, unsafe current < node.pointee.data.mapping.pairs.top {
                let key = unsafe try child(current.pointee.key, &document, depth, &budget)
                let value = unsafe try child(current.pointee.value, &document, depth, &budget)
                entries.append((key, value))
                unsafe pair = current + 1
            }
            content = .mapping(entries)
            isFlow = unsafe node.pointee.data.mapping.style == YAML_FLOW_MAPPING_STYLE
        default: throw YAMLError(line: line, problem: "unknown kind of node")
        }
        var result = YAMLNode(content, line: line, column: column)
        result.endLine = unsafe Int(node.pointee.end_mark.line) + 1
        result.endColumn = unsafe Int(node.pointee.end_mark.column) + 1
        result.isFlow = isFlow
        return result
    }

    private static func child(
        _ index: Int32, _ document: inout yaml_document_t, _ depth: Int, _ budget: inout Int
    ) throws(YAMLError) -> YAMLNode {
        guard let node = unsafe yaml_document_get_node(&document, index) else {
            throw YAMLError(line: 0, problem: "document refers to a node that does not exist")
        }
        return unsafe try build(node, &document, depth: depth + 1, budget: &budget)
    }

    private static func damage(_ parser: yaml_parser_t) -> YAMLError {
        let problem = unsafe parser.problem.map { unsafe String(cString: $0) } ?? "unknown problem"
        return unsafe YAMLError(line: Int(parser.problem_mark.line) + 1, problem: problem)
    }
}

package struct YAMLError: Error, Equatable, Sendable, CustomStringConvertible {
    package var line: Int
    package var problem: String

    package init(line: Int, problem: String) {
        self.line = line
        self.problem = problem
    }

    package var description: String { "yaml: line \(line): \(problem)" }
}
