// Decodes the Huffman code of RFC 7541, appendix B. There is no encoder, because what we send is short and goes out uncompressed.
//
// The code is canonical: code words are assigned by length, then by symbol, so the tables can be built from the lengths alone. Code words
// of up to eight bits, which cover the common ASCII characters, need one table lookup per symbol.

import Primitives

package struct HuffmanCode: Sendable {
    package static let standard = HuffmanCode()

    /// Indexed by the next eight bits. The high byte is the symbol and the low byte is the length; 0 means that the code is longer.
    private let short: [UInt16]
    /// For each code length, the exclusive upper bound of the codes of that length, left-aligned in 32 bits.
    private let ends: [UInt64]
    /// For each code length, the value to add to a code to get its index in `symbols`.
    private let offsets: [Int]
    /// The symbols, sorted by the length of their codes and then by value. 256 marks the end of a string and is not allowed.
    private let symbols: [UInt16]

    private static let shortBits = 8
    private static let longest = 30

    private init() {
        let lengths = HuffmanCode.lengths + [HuffmanCode.eosCodeLength]
        var short = [UInt16](repeating: 0, count: 1 << HuffmanCode.shortBits)
        var ends = [UInt64](repeating: 0, count: HuffmanCode.longest + 1)
        var offsets = [Int](repeating: 0, count: HuffmanCode.longest + 1)
        var symbols: [UInt16] = []
        var word = 0
        for length in 1...HuffmanCode.longest {
            word <<= 1
            offsets[length] = symbols.count - word
            for symbol in lengths.indices where Int(lengths[symbol]) == length {
                symbols.append(UInt16(symbol))
                if length <= HuffmanCode.shortBits {
                    let free = HuffmanCode.shortBits - length
                    for rest in 0..<1 << free { short[word << free | rest] = UInt16(symbol) << 8 | UInt16(length) }
                }
                word += 1
            }
            ends[length] = UInt64(word) << UInt64(32 - length)
        }
        invariant(ends[HuffmanCode.longest] == 1 << 32, "the code is complete")
        (self.short, self.ends, self.offsets, self.symbols) = (short, ends, offsets, symbols)
    }

    /// Appends the decoded bytes. Returns false when the input is invalid; the bytes decoded until then stay in the output.
    package func decode(_ bytes: RawSpan, into output: inout [UInt8]) -> Bool {
        var isGood = true
        // No code is shorter than five bits.
        output.append(addingCapacity: bytes.byteCount * 8 / 5 + 1) { span in isGood = decode(bytes, into: &span) }
        return isGood
    }

    private func decode(_ bytes: RawSpan, into output: inout OutputSpan<UInt8>) -> Bool {
        // The bit buffer: `count` unread bits, left-aligned and followed by zeros.
        var bits: UInt64 = 0
        var count = 0
        var at = 0
        while true {
            while count <= 56 && at < bytes.byteCount {
                bits |= UInt64(bytes[byte: at]) << UInt64(56 - count)
                count += 8
                at += 1
            }
            let entry = short[Int(bits >> 56)]
            var length = Int(entry & 0xff)
            var symbol = entry >> 8
            if length == 0 { (symbol, length) = long(bits >> 32) }
            guard length <= count else { return HuffmanCode.isPadding(bits, count) }
            if symbol == 256 { return false }
            output.append(UInt8(truncatingIfNeeded: symbol))
            bits <<= UInt64(length)
            count -= length
        }
    }

    private func long(_ bits: UInt64) -> (symbol: UInt16, length: Int) {
        var length = HuffmanCode.shortBits + 1
        while bits >= ends[length] { length += 1 }
        return (symbols[Int(bits >> UInt64(32 - length)) + offsets[length]], length)
    }

    /// Whether the remaining bits are valid padding: fewer than eight bits, all ones.
    private static func isPadding(_ bits: UInt64, _ count: Int) -> Bool {
        count == 0 || count < 8 && bits >> UInt64(64 - count) == 1 << UInt64(count) - 1
    }

    /// The length of each byte's code, in bits.
    private static let lengths: [UInt8] = [
        13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28,
        28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
        6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6,
        5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
        13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
        7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
        15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5,
        6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
        20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
        24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
        22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23,
        21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
        26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25,
        19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
        20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
        26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
    ]
    private static let eosCodeLength: UInt8 = 30
}
