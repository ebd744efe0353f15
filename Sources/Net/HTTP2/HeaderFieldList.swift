// The header fields of one message in one buffer: name length, value length, name, value, and so on. A list that is reused keeps
// its memory, so the fields of a call cost no allocation.

import Primitives

package struct HeaderFieldList: Sendable {
    /// The size of a record's prefix: the name length and the value length, four bytes each.
    static let headerBytes = 8
    /// Header lists larger than this are charged to `StreamMemoryBudget` separately.
    static let largeBytes = 2048

    @usableFromInline var bytes: [UInt8] = []

    package init() {}

    package var isEmpty: Bool { bytes.isEmpty }
    package var byteCount: Int { bytes.count }

    mutating func removeAll() { bytes.removeAll(keepingCapacity: bytes.capacity <= 4096) }

    /// Appends a field, and returns the byte range of its value.
    @discardableResult
    mutating func append(_ name: RawSpan, _ value: RawSpan) -> Range<Int32> {
        let (nameCount, valueCount) = (UInt32(truncatingIfNeeded: name.byteCount), UInt32(truncatingIfNeeded: value.byteCount))
        bytes.append(addingCapacity: 8 + name.byteCount + value.byteCount) { output in
            // The name length and the value length, each as a little-endian 32-bit integer.
            output.append(bigEndian: (UInt64(valueCount) << 32 | UInt64(nameCount)).byteSwapped)
            output.append(name)
            output.append(value)
        }
        let end = Int32(bytes.count)
        return end - Int32(truncatingIfNeeded: value.byteCount)..<end
    }

    /// Replaces the contents with a copy of `other`, reusing this list's buffer.
    mutating func assign(_ other: HeaderFieldList) {
        bytes.removeAll(keepingCapacity: true)
        bytes.append(other.bytes.rawSpan)
    }

    /// Serializes the fields for another thread, which restores them with `assign(records:)`.
    package func appendRecords(to output: inout [UInt8]) { output += bytes }

    package mutating func assign(records: RawSpan) {
        removeAll()
        bytes.append(records)
    }

    /// Reserves space for the name and value lengths of a field that is appended in parts. `setLengths` fills them in later.
    mutating func appendLengths() {
        bytes.append(addingCapacity: HeaderFieldList.headerBytes) { $0.append(bigEndian: 0) }
    }

    mutating func setLengths(_ at: Int, name: Int, value: Int) {
        for i in 0..<4 {
            bytes[at + i] = UInt8(truncatingIfNeeded: name >> (8 * i))
            bytes[at + 4 + i] = UInt8(truncatingIfNeeded: value >> (8 * i))
        }
    }

    /// The name length of the encoded field at the start of `record`.
    static func nameLength(_ record: RawSpan) -> Int { word(record, 0) }

    static func word(_ record: RawSpan, _ at: Int) -> Int {
        Int(record[byte: at]) | Int(record[byte: at + 1]) << 8 | Int(record[byte: at + 2]) << 16 | Int(record[byte: at + 3]) << 24
    }

    /// Removes duplicate fields, and all metadata that is not in `names`.
    mutating func keep(_ names: [String]) {
        var kept = HeaderFieldList()
        var seen: [ArraySlice<UInt8>] = []
        forEach { name, value in
            let isProtocol = name.first == 0x3a || HeaderFieldList.protocolHeaders.contains { $0.utf8.elementsEqual(name) }
            guard isProtocol || names.contains(where: { $0.utf8.elementsEqual(name) }), !seen.contains(name) else { return }
            seen.append(name)
            kept.append(Array(name).rawSpan, Array(value).rawSpan)
        }
        self = kept
    }

    private static let protocolHeaders = ["content-type", "content-length", "grpc-timeout", "grpc-encoding"]

    /// The first value of the field with this lower-case name.
    package subscript(_ name: StaticString) -> [UInt8]? {
        var at = 0
        while at < bytes.count {
            let (key, value) = ranges(at)
            if key.count == name.utf8CodeUnitCount,
                name.withUTF8Buffer({ unsafe $0.elementsEqual(bytes[key]) })
            {
                return Array(bytes[value])
            }
            at = value.upperBound
        }
        return nil
    }

    /// Whether the first field called `name` has this value; false if there is no such field.
    package func has(_ name: StaticString, _ value: [UInt8]) -> Bool {
        var at = 0
        while at < bytes.count {
            let (key, range) = ranges(at)
            if key.count == name.utf8CodeUnitCount, name.withUTF8Buffer({ unsafe $0.elementsEqual(bytes[key]) }) {
                return bytes[range].elementsEqual(value)
            }
            at = range.upperBound
        }
        return false
    }

    package func forEach(_ body: (_ name: ArraySlice<UInt8>, _ value: ArraySlice<UInt8>) -> Void) {
        var at = 0
        while at < bytes.count {
            let (key, value) = ranges(at)
            body(bytes[key], bytes[value])
            at = value.upperBound
        }
    }

    private func ranges(_ at: Int) -> (name: Range<Int>, value: Range<Int>) {
        let name = at + 8
        let value = name + length(at)
        return (name..<value, value..<value + length(at + 4))
    }

    private func length(_ at: Int) -> Int {
        Int(bytes[at]) | Int(bytes[at + 1]) << 8 | Int(bytes[at + 2]) << 16 | Int(bytes[at + 3]) << 24
    }
}
