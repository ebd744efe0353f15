// Parses the W3C `traceparent` header, which identifies the caller's trace: VERSION-TRACE-SPAN-FLAGS in lower-case hexadecimal.

import Primitives

struct TraceID: Equatable {
    var high: UInt64
    var low: UInt64
}

struct TraceContext: Equatable {
    var trace: TraceID
    var span: UInt64
    /// The caller records this trace, and expects others to do the same.
    var isSampled: Bool

    /// Returns nil for an invalid header, which is then treated as absent.
    init?(_ header: Bytes) {
        let dash = UInt8(ascii: "-")
        guard header.count >= 55, header[2] == dash, header[35] == dash, header[52] == dash,
            let version = Self.number(header[0..<2]), version != 0xff,
            // Later versions may append fields.
            header.count == 55 || version != 0 && header[55] == dash,
            let high = Self.number(header[3..<19]), let low = Self.number(header[19..<35]), high | low != 0,
            let span = Self.number(header[36..<52]), span != 0, let flags = Self.number(header[53..<55])
        else { return nil }
        trace = TraceID(high: high, low: low)
        self.span = span
        isSampled = flags & 1 != 0
    }

    private static func number(_ digits: ArraySlice<UInt8>) -> UInt64? {
        var value: UInt64 = 0
        for digit in digits {
            switch digit {
            case UInt8(ascii: "0")...UInt8(ascii: "9"): value = value << 4 | UInt64(digit - UInt8(ascii: "0"))
            case UInt8(ascii: "a")...UInt8(ascii: "f"): value = value << 4 | UInt64(digit - UInt8(ascii: "a") + 10)
            default: return nil
            }
        }
        return value
    }
}
