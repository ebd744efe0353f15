// Reads and writes JSON exactly like Go's encoding/json does for a struct, because Covey and etcd members exchange these documents. Field
// names match case-insensitively, unknown fields and nulls are ignored, and the last duplicate wins. The output is byte-identical.

import JSON
import Primitives

enum GoJSON {
    static let depthMax = 64

    static func parse(_ text: Bytes) -> JSONValue? {
        // The parse error is dropped, because callers only need to know that the document is invalid.
        try? JSONValue(parsing: text.rawSpan, depthMax: depthMax)
    }

    /// Writes an object like Go, which escapes HTML's special characters.
    static func object(_ body: (inout JSONWriter) -> Void) -> Bytes {
        var writer = JSONWriter(escapesHTML: true)
        writer.beginObject()
        body(&writer)
        writer.endObject()
        return writer.bytes
    }
}

extension JSONWriter {
    /// Writes an array of strings. Go writes null for a slice that was never created, so an empty one is null.
    mutating func strings(_ name: String, _ strings: [String]) {
        self.name(name)
        guard !strings.isEmpty else { return null() }
        beginArray()
        for string in strings { self.string(string) }
        endArray()
    }

    mutating func string(_ name: String, _ string: String) {
        self.name(name)
        self.string(string)
    }
}

extension JSONValue {
    /// Returns the last member whose name matches, ignoring case. Null counts as absent.
    private func field(_ name: String) -> JSONValue? {
        let wanted = name.lowercased()
        let found = members?.last { $0.name.lowercased() == wanted }?.value
        return found == .null ? nil : found
    }

    // These return the zero value for a missing field, and nil for a field of the wrong type or a value that is not an object.

    func number(_ name: String) -> UInt64? {
        guard let value = field(name) else { return members == nil ? nil : 0 }
        return value.uint64
    }

    func string(_ name: String) -> String? {
        guard let value = field(name) else { return members == nil ? nil : "" }
        return value.string
    }

    func flag(_ name: String) -> Bool? {
        guard let value = field(name) else { return members == nil ? nil : false }
        return value.bool
    }

    func strings(_ name: String) -> [String]? {
        guard let value = field(name) else { return members == nil ? nil : [] }
        guard let values = value.array else { return nil }
        let strings = values.compactMap(\.string)
        return strings.count == values.count ? strings : nil
    }
}
