// Encrypted and compressed files are compatible with `age` and `zstd`. The vectors were made with age 1.1.1 and zstd 1.5.4.

import BackupModel
import Primitives
import Testing

@testable import BackupTargets
@testable import Crypto
@testable import Zstandard

private let first = AgeIdentity("AGE-SECRET-KEY-1MKMM2DQ3J38KCHEJD5PZPNK6WSQF3XG2RXCH5KD280QTFY8SF6QQ26XL0X")!
private let second = AgeIdentity("AGE-SECRET-KEY-1NLDW5LQE7RE9EZFHETCQSQQPX52CERCNJT7Z9L3LEPEGWDNZ9XGS5YF954")!

private func decoded(_ text: String) -> [UInt8] { Base64.decode(text.utf8)! }

/// In chunks of `size`, as it comes from a disk or a network.
private func open(_ ciphertext: [UInt8], _ identities: [AgeIdentity], chunks size: Int = 1000) throws -> [UInt8] {
    let decryptor = AgeDecryptor(identities)
    var output: [UInt8] = []
    for start in stride(from: 0, to: ciphertext.count, by: size) {
        try decryptor.decrypt(Array(ciphertext[start..<min(start + size, ciphertext.count)]).rawSpan, into: &output)
    }
    try decryptor.finish(into: &output)
    return output
}

private func encrypted(_ bytes: [UInt8], _ recipients: [AgeRecipient]) -> [UInt8] {
    let encryptor = AgeEncryptor(to: recipients)
    var output: [UInt8] = []
    encryptor.encrypt(bytes.rawSpan, into: &output)
    encryptor.finish(into: &output)
    return output
}

@Suite struct AgeEncryptionTests {
    /// printf 'encrypted by age itself\n' | age -r FIRST -r SECOND
    private let both = decoded(
        "YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBkK0RYdm9uVXh6VlZTRkhRbktoTVRrUzQ3eldWb2Z3MzFZSnkvb0wzcDNJCjhqNTB1TWI1QmhyMngvdnpBNXY0WFhNUE9FY2p5SUVaNDdGTHBCbHR6VFUKLT4gWDI1NTE5IGdES1FDRUc4OGtkTTFEVGhmbHV4QWR6Q3I5aW5RanUxYXMwL25yT3BiUlkKTGJLVkdHN2lweDFNZXVPRmJXd21BUW1BSnl5UHlBWlhwaDRoOXFPRUdRMAotLS0gU2o0cU0rK01JdlhWSitJVElTUlp4K1pmU0NydmJ4Z25FMXdHN21IMnAzawoWPuR19f1jAsXyoOYmF3z08Q8+o7KNoLeV+kaV6WO1StFWCby/zwuNIoGSHUgtp41tMd9sAQ=="
    )
    /// printf '' | age -r SECOND
    private let empty = decoded(
        "YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSAwRXFGZm1pRmtoMGx1a1R5N0VLajM1UWhnYlI2dG56aGpVRkNXdzRsTzN3CnY4S0VFSlNzd3Fzb25YMjM0dzF4OER6WTNNZHFTc3YyTng4d1JsaGwvMDQKLS0tIEg0d3NNZ3pNdnE5VmhOWGhEaTJPcEFMQlJRTkRLeitZc2RUQ1hoMThtMVUKBWIfzQ7ptL7AyQvH0h5uMcJivL01kPcMJO9sO1d4bSc="
    )

    @Test func `keys are written as age-keygen writes them`() {
        #expect("\(first.recipient)" == "age1wqtar8yudcl0xkuhlct43rze858j2cgdppwv4hzgzxmwj7vrz9lqz3qnsq")
        #expect(first.secretText == "AGE-SECRET-KEY-1MKMM2DQ3J38KCHEJD5PZPNK6WSQF3XG2RXCH5KD280QTFY8SF6QQ26XL0X")
        #expect(AgeRecipient("age1wqtar8yudcl0xkuhlct43rze858j2cgdppwv4hzgzxmwj7vrz9lqz3qnsp") == nil)
        // An all-zero public key, which anyone could decrypt.
        #expect(AgeRecipient(AgeRecipientEncoding.text([UInt8](repeating: 0, count: 32))) == nil)
        #expect("\(first)".contains("SECRET") == false)
    }

    @Test(arguments: [1, 7, 100_000]) func `each recipient decrypts a file from age`(_ chunks: Int) throws {
        for identity in [first, second] {
            #expect(try open(both, [AgeIdentity.generate(), identity], chunks: chunks) == Array("sealed by age itself\n".utf8))
        }
        #expect(try open(empty, [second], chunks: chunks) == [])
        #expect(throws: AgeError.self) { try open(empty, [first], chunks: chunks) }
    }

    @Test(arguments: [0, 1, 65_535, 65_536, 65_537, 131_072, 200_000]) func `every length round-trips`(_ count: Int) throws {
        var random = SeededRandom(seed: 5)
        let bytes = (0..<count).map { _ in UInt8.random(in: 0...255, using: &random) }
        let ciphertext = encrypted(bytes, [first.recipient, second.recipient])
        #expect(try open(ciphertext, [second], chunks: 70_000) == bytes)
    }

    @Test func `modified, truncated or extended files are rejected`() {
        let ciphertext = encrypted([UInt8](repeating: 7, count: 131_072), [first.recipient])
        let body = ciphertext.count - 2 * 65_552
        for at in [30, 100, body - 20, body + 5, ciphertext.count - 1] {
            var changed = ciphertext
            changed[at] ^= 1
            #expect(throws: AgeError.self, "byte \(at)") { try open(changed, [first]) }
        }
        #expect(throws: AgeError.truncated) { try open(Array(ciphertext.dropLast(65_552)), [first]) }
        #expect(throws: AgeError.truncated) { try open(Array(ciphertext.prefix(50)), [first]) }
        #expect(throws: AgeError.self) { try open(ciphertext + [0], [first]) }
        #expect(throws: AgeError.notEncrypted) { try open(Array("SQLite format 3".utf8), [first]) }
        #expect(throws: AgeError.armored) { try open(Array("-----BEGIN AGE ENCRYPTED FILE-----\n".utf8), [first]) }
    }
}

@Suite struct ZstandardTests {
    private func expand(_ bytes: [UInt8], chunks size: Int) throws -> [UInt8] {
        let decompressor = ZstandardDecompressor()
        var output: [UInt8] = []
        for start in stride(from: 0, to: bytes.count, by: size) {
            let chunk = Array(bytes[start..<min(start + size, bytes.count)])
            var at = 0
            while try decompressor.decompress(chunk.rawSpan, at: &at, into: &output) {}
        }
        try decompressor.finish()
        return output
    }

    @Test(arguments: [1, 13, 1 << 20]) func `files from zstd and from Covey are decompressed`(_ chunks: Int) throws {
        let theirs = decoded("KLUv/QRYDQEA2GNvbXByZXNzZWQgYnkgenN0ZCBpdHNlbGYsCgEAwjLHmW8Iow==")
        let text = Array("compressed by zstd itself, zstd itself, zstd itself\n".utf8)
        #expect(try expand(theirs, chunks: chunks) == text)
        let compressor = ZstandardCompressor()
        var ours: [UInt8] = []
        let long = [UInt8](repeating: 65, count: 3_000_000) + text
        compressor.compress(long.rawSpan, into: &ours)
        compressor.finish(into: &ours)
        #expect(ours.count < 1000)
        #expect(try expand(ours, chunks: chunks) == long)
        #expect(throws: ZstandardError.self) { try expand(Array(ours.dropLast(3)), chunks: chunks) }
        var changed = theirs
        changed[12] ^= 1
        #expect(throws: ZstandardError.self) { try expand(changed, chunks: chunks) }
    }
}

@Suite struct S3Tests {
    /// The examples of Amazon's own description of Signature V4.
    private let credentials = S3Credentials(accessKey: "AKIAIOSFODNN7EXAMPLE", secretKey: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY")
    private let moment = BackupTimestamp.parse("2013-05-24T00:00:00Z")!

    private func signature(_ request: S3Request) -> String? {
        let fields = request.signed(credentials, host: "examplebucket.s3.amazonaws.com", region: "us-east-1", at: moment)
        return fields["Authorization"]?.split(separator: "=").last.map(String.init)
    }

    @Test func `requests are signed as Amazon's examples are`() {
        var lifecycle = S3Request("GET", "/")
        lifecycle.query = [("lifecycle", "")]
        #expect(signature(lifecycle) == "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543")
        var list = S3Request("GET", "/")
        list.query = [("prefix", "J"), ("max-keys", "2")]
        #expect(signature(list) == "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7")
    }

    @Test func `XML responses are parsed`() {
        let response = S3Response(
            Array(
                """
                <?xml version="1.0"?><ListBucketResult xmlns="x"><KeyCount>2</KeyCount><IsTruncated>false</IsTruncated>
                <Contents><Key>a&amp;b&#x2F;c</Key><Size>12</Size></Contents><Contents><Key>d</Key><Size>0</Size><Owner/></Contents>
                """.utf8))
        #expect(response.blocks("Contents").map { $0.first("Key") } == ["a&b/c", "d"])
        #expect(response.blocks("Contents").map { $0.first("Size") } == ["12", "0"])
        #expect(response.first("IsTruncated") == "false" && response.first("Nothing") == nil)
    }

    @Test(
        arguments: [
            ("/srv/backup", true), ("s3://covey-backups/prod", true), ("s3://covey-backups", true),
            ("sftp://covey@cellar:2022/srv/b", true),
            ("sftp://[::1]/b", true), ("relative/path", false), ("/srv/../etc", false), ("s3://Upper/x", false), ("s3://b/../x", false),
            ("sftp://-oProxyCommand=x/b", false), ("sftp://host", false), ("ftp://host/x", false),
        ]) func `target URLs are validated`(_ url: String, _ isPlace: Bool)
    {
        let place = TargetSettings.location(url)
        #expect((place != nil) == isPlace)
        if let place { #expect(TargetSettings(name: "x", place: place).url == url) }
    }

    @Test func `AWS credentials files are parsed`() {
        let file = "[default]\naws_access_key_id = AKIA\r\naws_secret_access_key=a/b+c=\n"
        #expect(S3Credentials(S3Credentials.values(in: file)) == S3Credentials(accessKey: "AKIA", secretKey: "a/b+c="))
        #expect(S3Credentials(["aws_access_key_id": "AKIA"]) == nil)
    }
}
