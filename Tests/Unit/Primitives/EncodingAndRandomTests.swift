import Testing

@testable import Primitives

@Suite struct EncodingAndRandomTests {
    @Test func `crc32c of the check string`() {
        #expect(CRC32C.of(Array("123456789".utf8)) == 0xE306_9283)
    }

    @Test func `crc32c is the same wherever the input is split`() {
        let bytes = (0..<300).map { UInt8(truncatingIfNeeded: $0 &* 7) }
        let whole = CRC32C.of(bytes)
        for cut in 0...bytes.count {
            var crc = CRC32C()
            crc.update(Array(bytes[..<cut]))
            var rest = CRC32C(crc.value)
            rest.update(Array(bytes[cut...]))
            #expect(rest.value == whole)
        }
    }

    @Test(arguments: [
        ("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg=="), ("fooba", "Zm9vYmE="),
    ]) func base64(plain: String, text: String) {
        #expect(Base64.encode(Array(plain.utf8)) == text)
        #expect(Base64.decode(text.utf8) == Array(plain.utf8))
        let bare = text.utf8.filter { $0 != 0x3d }
        #expect(Base64.decode(bare, lenient: true) == Array(plain.utf8))
    }

    @Test func `base64 round-trips every byte and rejects an invalid character anywhere`() {
        let plain = (0..<257).map { UInt8(truncatingIfNeeded: $0) }
        let text = Array(Base64.encode(plain).utf8)
        #expect(Base64.decode(text) == plain)
        for place in text.indices.dropLast(2) {
            for wrong: UInt8 in [0x21, 0x3d, 0x2d, 0x80, 0xff] {
                var other = text
                other[place] = wrong
                #expect(Base64.decode(other) == nil, "\(wrong) at \(place)")
            }
        }
        let forURLs = text.map { $0 == 0x2b ? 0x2d : $0 == 0x2f ? 0x5f : $0 }
        #expect(Base64.decode(forURLs) == nil && Base64.decode(forURLs, lenient: true) == plain)
    }

    @Test(arguments: ["Zg", "Zg=", "Z", "Zg==Zg==", "Z!==", "Zm9v="]) func `strict base64 refuses`(text: String) {
        #expect(Base64.decode(text.utf8) == nil)
    }

    @Test func hexadecimal() {
        #expect(Hexadecimal.encode([0, 0xab, 0xff]) == "00abff")
        #expect(Hexadecimal.decode("00ABff") == [0, 0xab, 0xff])
        #expect(Hexadecimal.decode("abc") == nil)
        #expect(Hexadecimal.decode("zz") == nil)
    }

    @Test(arguments: [16_384, 200_000, 5 << 20]) func `a send buffer moves each byte at most once`(chunk: Int) {
        let total = 64 << 20
        var queue = [UInt8](repeating: 1, count: total)
        var (gone, sent, moved) = (0, 0, 0)
        while sent < total {
            let count = min(chunk, queue.count - gone)
            (gone, sent) = (gone + count, sent + count)
            let before = queue.count
            queue.dropSentPrefix(&gone)
            if queue.count < before { moved += queue.count }
            #expect(queue.count - gone == total - sent)
        }
        #expect(moved <= total)
        #expect(queue.count <= 2 << 20 + chunk)
    }

    @Test func `the same seed gives the same numbers`() {
        var a = SeededRandom(seed: 7)
        var b = SeededRandom(seed: 7)
        #expect((0..<10).map { _ in a.next() } == (0..<10).map { _ in b.next() })
    }
}
