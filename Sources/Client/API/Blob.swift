// Keys and values: arrays of bytes that can be written and printed like strings.

import Primitives

/// A key or a value: any bytes, usually text.
///
///     let a: Blob = "app/config"
///     let b = Blob([0, 1, 255])
///     print(a.text, b.bytes.count)
public struct Blob: Hashable, Sendable {
    /// The raw bytes.
    public var bytes: [UInt8]

    /// Creates a blob from raw bytes.
    public init(_ bytes: [UInt8] = []) { self.bytes = bytes }
    /// Creates a blob from the UTF-8 encoding of a string.
    public init(_ text: some StringProtocol) { bytes = Array(text.utf8) }

    /// The bytes as UTF-8 text. Invalid bytes become U+FFFD.
    public var text: String { String(decoding: bytes, as: UTF8.self) }

    /// Whether the blob has no bytes.
    public var isEmpty: Bool { bytes.isEmpty }

    /// Whether the blob begins with the bytes of `prefix`.
    public func hasPrefix(_ prefix: Blob) -> Bool { bytes.starts(with: prefix.bytes) }

    /// Concatenates two blobs.
    public static func + (a: Blob, b: Blob) -> Blob { Blob(a.bytes + b.bytes) }
}

extension Blob: Comparable {
    /// The order that the cluster uses for keys: byte by byte.
    public static func < (a: Blob, b: Blob) -> Bool { a.bytes.lexicographicallyPrecedes(b.bytes) }
}

extension Blob: ExpressibleByStringLiteral, ExpressibleByStringInterpolation {
    /// Creates a blob from the UTF-8 encoding of a string literal.
    public init(stringLiteral text: String) { self.init(text) }
}

extension Blob: CustomStringConvertible {
    /// The same as ``text``.
    public var description: String { text }
}

/// The keys that a request applies to.
public struct KeyRange: Hashable, Sendable {
    /// The first key.
    public let start: Blob
    /// The exclusive end of the range. Nil for a single key; a single zero byte means unbounded.
    let end: Blob?

    private init(_ start: Blob, _ end: Blob?) {
        self.start = start
        self.end = end
    }

    /// One key.
    public static func key(_ key: Blob) -> KeyRange { KeyRange(key, nil) }

    /// All keys that begin with these bytes; an empty prefix is all keys.
    public static func prefix(_ prefix: Blob) -> KeyRange {
        if prefix.isEmpty { return all }
        var end = prefix.bytes
        while let last = end.popLast() {
            if last < 0xff {
                end.append(last + 1)
                return KeyRange(prefix, Blob(end))
            }
        }
        return KeyRange(prefix, Blob([0]))
    }

    /// All keys from `start` (inclusive) to `end` (exclusive).
    public static func from(_ start: Blob, upTo end: Blob) -> KeyRange { KeyRange(start, end) }

    /// `start` and all keys after it.
    public static func from(_ start: Blob) -> KeyRange { KeyRange(start, Blob([0])) }

    /// All keys.
    public static let all = KeyRange(Blob([0]), Blob([0]))

    var endBytes: [UInt8] { end?.bytes ?? [] }

    /// The part of the range that begins right after `key`.
    func after(_ key: Blob) -> KeyRange { KeyRange(Blob(key.bytes + [0]), end) }
}
