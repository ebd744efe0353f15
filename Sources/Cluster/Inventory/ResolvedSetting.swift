// An inventory after validation. Every key of the schema is present, with its value and the origin of that value.

import CLI
import Primitives

package enum SettingOrigin: Sendable, Equatable {
    case file(SourcePosition)
    case defaults
}

package struct ResolvedSetting: Sendable, Equatable {
    package indirect enum Content: Sendable, Equatable {
        case absent
        case text(String)
        case flag(Bool)
        case integer(Int64)
        case size(Int64)
        case duration(Int64)
        case fraction(Double)
        case list([ResolvedSetting])
        /// A mapping with user-chosen keys, sorted by key.
        case table([Member])
        /// A mapping with fixed keys, in the order of the schema.
        case record([Member])
    }

    package struct Member: Sendable, Equatable {
        package var name: String
        package var value: ResolvedSetting
    }

    package var content: Content
    package var origin: SettingOrigin
    /// The value is the setting's default, whether or not the file spells it out.
    package var isDefault = false

    package init(_ content: Content, _ origin: SettingOrigin) {
        self.content = content
        self.origin = origin
    }

    package var isAbsent: Bool { content == .absent }

    package var place: SourcePosition? { if case .file(let place) = origin { place } else { nil } }

    /// Finds a value by its path, such as `spec.hosts.kv1.client`; nil when there is no such key.
    package func find(_ path: String) -> ResolvedSetting? {
        var found = self
        for part in path.split(separator: ".") {
            guard let next = found.members.first(where: { $0.name == part }) else { return nil }
            found = next.value
        }
        return found
    }

    package var members: [Member] {
        switch content {
        case .record(let members), .table(let members): members
        default: []
        }
    }

    /// The value as a person would write it.
    package var shown: String {
        switch content {
        case .absent: "not set"
        case .text(let text): text
        case .flag(let value): value ? "true" : "false"
        case .integer(let value): String(value)
        case .size(let value): SizeLiteral.format(value)
        case .duration(let value): DurationText.format(value)
        case .fraction(let value): String(value)
        case .list(let values): "[" + values.map(\.shown).joined(separator: ", ") + "]"
        case .table(let members), .record(let members):
            "{" + members.filter { !$0.value.isAbsent }.map { "\($0.name): \($0.value.shown)" }.joined(separator: ", ")
                + "}"
        }
    }

    // The following accessors rely on the schema's guarantees. A type mismatch is a programming error.

    func text(_ path: String) -> String {
        guard case .text(let value)? = find(path)?.content else { unreachable("\(path) is text") }
        return value
    }
    func choice<Word: RawRepresentable<String>>(_ path: String) -> Word {
        guard let word = Word(rawValue: text(path)) else { unreachable("\(path) is one of the words of the schema") }
        return word
    }
    func textIfAny(_ path: String) -> String? {
        if case .text(let value)? = find(path)?.content { value } else { nil }
    }
    /// The strings of the list at `path`. An empty path means this value itself.
    func texts(_ path: String) -> [String] {
        guard case .list(let values)? = find(path)?.content else { return [] }
        return values.map(\.shown)
    }
    func integer(_ path: String) -> Int64 {
        guard let value = integerIfAny(path) else { unreachable("\(path) is a number") }
        return value
    }
    func integerIfAny(_ path: String) -> Int64? {
        switch find(path)?.content {
        case .integer(let value), .size(let value), .duration(let value): value
        default: nil
        }
    }
    func flag(_ path: String) -> Bool {
        guard case .flag(let value)? = find(path)?.content else { unreachable("\(path) is true or false") }
        return value
    }
    func fraction(_ path: String) -> Double {
        guard case .fraction(let value)? = find(path)?.content else { unreachable("\(path) is a fraction") }
        return value
    }
}
