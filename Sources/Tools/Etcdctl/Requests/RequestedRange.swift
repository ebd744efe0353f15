// The keys that a command selects: one key, [key, end), a prefix, or all keys from a given one on.

import Primitives

package struct RequestedRange: Equatable, Sendable {
    package var key: Bytes
    /// Empty for a single key; a zero byte for everything from the key on.
    package var end: Bytes

    package init(key: Bytes, end: Bytes) {
        self.key = key
        self.end = end
    }

    package static let openEnd: Bytes = [0]

    package static func one(_ key: Bytes) -> RequestedRange { RequestedRange(key: key, end: []) }

    /// An empty prefix means every key.
    package static func prefix(_ prefix: Bytes) -> RequestedRange {
        prefix.isEmpty ? RequestedRange(key: [0], end: openEnd) : RequestedRange(key: prefix, end: rangeEnd(ofPrefix: prefix))
    }

    package static func from(_ key: Bytes) -> RequestedRange { RequestedRange(key: key.isEmpty ? [0] : key, end: openEnd) }
}
