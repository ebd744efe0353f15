import Digest
import Primitives
import Testing

@Suite struct DigestTests {
    @Test(arguments: [
        ("", "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"),
        ("abc", "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"),
        (
            "abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq",
            "248d6a61d20638b8e5c026930c3e6039a33ce45964ff2167f6ecedd419db06c1"
        ),
    ]) func `SHA-256 matches the FIPS 180 examples`(text: String, expected: String) {
        #expect(Hexadecimal.encode(SHA256Digest.hash(Bytes(text.utf8))) == expected)
        let digest = SHA256Digest()
        for byte in text.utf8 {
            _ = digest.finish()  // must not disturb the state
            digest.update([byte])
        }
        #expect(Hexadecimal.encode(digest.finish()) == expected)
    }

    @Test func `SHA-1 matches the FIPS 180 examples`() {
        #expect(Hexadecimal.encode(SHA1Digest.hash(Bytes("abc".utf8))) == "a9993e364706816aba3e25717850c26c9cd0d89d")
        #expect(Hexadecimal.encode(SHA1Digest.hash([])) == "da39a3ee5e6b4b0d3255bfef95601890afd80709")
        let long = "abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq"
        #expect(Hexadecimal.encode(SHA1Digest.hash(Bytes(long.utf8))) == "84983e441c3bd26ebaae4aa1f95129e5e54670f1")
        let million = Bytes(repeating: 0x61, count: 1_000_000)
        #expect(Hexadecimal.encode(SHA1Digest.hash(million)) == "34aa973cd4c4daa4f61eeb2bdbad27316534016f")
    }
}
