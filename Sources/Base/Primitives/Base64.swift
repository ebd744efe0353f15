// Base64 for the JSON gateway, member files and password hashes. Output uses the standard alphabet with padding. Input is read
// strictly, or leniently, accepting the URL-safe alphabet and missing padding too.

package enum Base64 {
    private static let alphabet = Array("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/".utf8)

    package static func encode(_ bytes: [UInt8]) -> String {
        var text: [UInt8] = []
        append(bytes, to: &text)
        return String(decoding: text, as: UTF8.self)
    }

    package static func append(_ bytes: [UInt8], to text: inout [UInt8]) {
        text.reserveCapacity(text.count + (bytes.count + 2) / 3 * 4)
        var i = 0
        while i < bytes.count {
            let a = bytes[i]
            let b = i + 1 < bytes.count ? bytes[i + 1] : 0
            let c = i + 2 < bytes.count ? bytes[i + 2] : 0
            text.append(alphabet[Int(a >> 2)])
            text.append(alphabet[Int((a & 3) << 4 | b >> 4)])
            text.append(i + 1 < bytes.count ? alphabet[Int((b & 15) << 2 | c >> 6)] : 0x3d)
            text.append(i + 2 < bytes.count ? alphabet[Int(c & 63)] : 0x3d)
            i += 3
        }
    }

    /// Decodes base64 text; nil if it is invalid.
    package static func decode(_ text: some Sequence<UInt8>, lenient: Bool = false) -> [UInt8]? {
        let text = Array(text)
        return decode(text.rawSpan, lenient: lenient)
    }

    /// Decodes contiguous bytes, four characters at a time.
    package static func decode(_ text: RawSpan, lenient: Bool = false) -> [UInt8]? {
        var end = text.byteCount
        while end > 0, text[byte: end - 1] == 0x3d { end -= 1 }
        let padding = text.byteCount - end
        let left = end % 4
        guard left != 1, padding == (4 - left) % 4 || lenient && padding == 0 else { return nil }

        let digits = lenient ? lenientDigits : strictDigits
        var bytes = [UInt8](repeating: 0, count: end / 4 * 3 + max(0, left - 1))
        var wrong: UInt8 = 0
        var to = 0
        for from in stride(from: 0, to: end - left, by: 4) {
            let (a, b) = (digits[Int(text[byte: from])], digits[Int(text[byte: from + 1])])
            let (c, d) = (digits[Int(text[byte: from + 2])], digits[Int(text[byte: from + 3])])
            wrong |= a | b | c | d
            bytes[to] = a << 2 | b >> 4
            bytes[to + 1] = b << 4 | c >> 2
            bytes[to + 2] = c << 6 | d
            to += 3
        }
        if left > 0 {
            let (a, b) = (digits[Int(text[byte: end - left])], digits[Int(text[byte: end - left + 1])])
            let c = left == 3 ? digits[Int(text[byte: end - 1])] : 0
            wrong |= a | b | c
            bytes[to] = a << 2 | b >> 4
            if left == 3 { bytes[to + 1] = b << 4 | c >> 2 }
        }
        return wrong & none == 0 ? bytes : nil
    }

    /// The value of each character; `none` for characters that are not base64 digits.
    private static let strictDigits = values(of: [])
    private static let lenientDigits = values(of: [(0x2d, 62), (0x5f, 63)])
    private static let none: UInt8 = 0x80

    private static func values(of more: [(character: Int, digit: UInt8)]) -> [UInt8] {
        var values = [UInt8](repeating: none, count: 256)
        for (digit, character) in alphabet.enumerated() { values[Int(character)] = UInt8(digit) }
        for (character, digit) in more { values[character] = digit }
        return values
    }
}
