// A parsed file before validation: a plain tree in which every value has its source position.

import YAML

package struct ParsedInventoryNode: Sendable, Equatable {
    package indirect enum Content: Sendable, Equatable {
        /// `plain`: the value has no quotes, so it may also mean a number, a boolean or null.
        case scalar(String, plain: Bool)
        case sequence([ParsedInventoryNode])
        case mapping([Entry])
    }

    package struct Entry: Sendable, Equatable {
        package var key: ParsedInventoryNode
        package var value: ParsedInventoryNode

        package init(_ key: ParsedInventoryNode, _ value: ParsedInventoryNode) {
            self.key = key
            self.value = value
        }
    }

    package var content: Content
    package var place: SourcePosition

    package init(_ content: Content, at place: SourcePosition) {
        self.content = content
        self.place = place
    }

    package init(_ node: YAMLNode) {
        place = SourcePosition(line: node.line, column: node.column)
        switch node.content {
        case .scalar(let text, let isPlain): content = .scalar(text, plain: isPlain)
        case .sequence(let items): content = .sequence(items.map { Self($0) })
        case .mapping(let entries): content = .mapping(entries.map { Entry(Self($0.key), Self($0.value)) })
        }
    }

    /// Whether the value is null: left empty, or written as `~` or `null`.
    var isNull: Bool {
        guard case .scalar(let text, plain: true) = content else { return false }
        return ["", "~", "null", "Null", "NULL"].contains(text)
    }

    /// The kind of value, for messages.
    var kind: String {
        switch content {
        // A branch may have made the file a link to a private key, and a pipeline publishes its errors.
        case .scalar(let text, _): text.count > 60 ? "a long text" : QuotedScalar.text(text)
        case .sequence: "a list"
        case .mapping: "a group of keys"
        }
    }
}

/// A line and column in a file, counted from 1.
package struct SourcePosition: Sendable, Equatable, Comparable {
    package var line: Int
    package var column: Int

    package init(line: Int, column: Int) {
        self.line = line
        self.column = column
    }

    package static func < (a: SourcePosition, b: SourcePosition) -> Bool { (a.line, a.column) < (b.line, b.column) }
}
