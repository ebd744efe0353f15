// Finds the end of the next JSON value in a stream, so that a body that arrives in chunks can be parsed value by value. It only tracks
// brackets and strings; `JSONReader` decides whether the value is well formed.
//
//     buffer += chunk
//     while let end = splitter.endOfValue(in: buffer) { parse(buffer[..<end]); buffer.removeFirst(end); … }

import Primitives

package struct JSONStreamSplitter: Sendable {
    private var scanned = 0
    private var depth = 0
    private var inString = false
    private var escaped = false
    private var begun = false

    package init() {}

    /// Returns the end offset of the first value in the buffer, or nil if the value is incomplete. Remove that many bytes before the next
    /// call. No byte is scanned twice. An unquoted number or literal ends at white space, or at the end of the stream (`isLast`).
    package mutating func endOfValue(in buffer: Bytes, isLast: Bool = false) -> Int? {
        while scanned < buffer.count {
            let byte = buffer[scanned]
            if inString {
                scanned += 1
                if escaped {
                    escaped = false
                } else if byte == 0x5c {
                    escaped = true
                } else if byte == 0x22 {
                    inString = false
                    if depth == 0 { return found(scanned) }
                }
                continue
            }
            let isBlank = byte == 0x20 || byte == 0x0a || byte == 0x0d || byte == 0x09
            let opens = byte == 0x7b || byte == 0x5b
            if begun, depth == 0, isBlank || opens || byte == 0x22 { return found(scanned) }
            scanned += 1
            if isBlank { continue }
            begun = true
            if byte == 0x22 { inString = true }
            if opens { depth += 1 }
            if byte == 0x7d || byte == 0x5d {
                depth -= 1
                if depth <= 0 { return found(scanned) }
            }
        }
        return isLast && begun ? found(buffer.count) : nil
    }

    private mutating func found(_ end: Int) -> Int {
        self = JSONStreamSplitter()
        return end
    }
}
