// Splits a byte stream into chunks of known length. A chunk that arrives whole is passed on without a copy; only one that the transport has
// split is copied.

import Primitives

struct FrameAssembler {
    /// The most memory reserved in advance for a chunk, because its announced length is untrusted.
    private static let reserveMax = 1 << 20

    private var gathered: Bytes = []

    /// Calls `take` for each chunk; `take` returns the length of the next one. Consumes all of `bytes`.
    mutating func feed<Failure: Error>(
        _ bytes: RawSpan, need: inout Int, _ take: (RawSpan) throws(Failure) -> Int
    ) throws(Failure) {
        var at = 0
        while true {
            let left = bytes.byteCount - at
            if gathered.isEmpty && left >= need {
                let end = at + need
                need = try take(bytes.extracting(at..<end))
                at = end
            } else {
                let count = min(need - gathered.count, left)
                if gathered.isEmpty { gathered.reserveCapacity(min(need, FrameAssembler.reserveMax)) }
                gathered.append(bytes.extracting(at..<at + count))
                at += count
                guard gathered.count == need else { return }
                let whole = gathered
                gathered = []
                need = try take(whole.rawSpan)
            }
            if at == bytes.byteCount && need > 0 { return }
        }
    }
}

extension RawSpan {
    /// Decodes this eight-byte span as a big-endian integer.
    var bigEndian64: UInt64 {
        invariant(byteCount == 8, "a length has 8 bytes, not \(byteCount)")
        return unsafe unsafeLoadUnaligned(as: UInt64.self).bigEndian
    }
}

extension Array where Element == UInt8 {
    mutating func appendBigEndian64(_ value: UInt64) {
        append(addingCapacity: 8) { output in
            for shift in stride(from: 56 as UInt64, through: 0, by: -8) {
                output.append(UInt8(truncatingIfNeeded: value &>> shift))
            }
        }
    }
}
