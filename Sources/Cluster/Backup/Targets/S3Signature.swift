// Signs requests to S3-compatible stores (Amazon's Signature V4). The canonical form of a request is hashed, and the hash is signed
// with a key derived from the secret, the day, the region and the service.

import BackupModel
import COpenSSL
import Crypto
import Digest
import HTTP1
import Primitives

struct S3Credentials: Equatable, Sendable {
    var accessKey: String
    var secretKey: String
    var sessionToken: String?
    var expiry: BackupTimestamp?
}

extension S3Credentials {
    /// Reads a configuration file of Amazon's tools, with lines such as `aws_access_key_id = ...`.
    static func values(in file: String) -> [String: String] {
        var values: [String: String] = [:]
        for line in file.split(whereSeparator: \.isNewline) {
            guard let equals = line.firstIndex(of: "="), line.first != "#" else { continue }
            let name = line[..<equals].filter { $0 != " " && $0 != "\t" }.lowercased()
            let value = line[line.index(after: equals)...].drop { $0 == " " || $0 == "\t" }
            values[name] = String(value.reversed().drop { $0 == " " || $0 == "\t" || $0 == "\r" }.reversed())
        }
        return values
    }

    init?(_ values: [String: String]) {
        guard let accessKey = values["aws_access_key_id"], let secretKey = values["aws_secret_access_key"], !accessKey.isEmpty,
            !secretKey.isEmpty
        else { return nil }
        self.init(accessKey: accessKey, secretKey: secretKey, sessionToken: values["aws_session_token"])
    }
}

struct S3Request {
    var method: String
    /// Not encoded: `/bucket/name`, or `/name` if the bucket is in the host name.
    var path: String
    var query: [(name: String, value: String)] = []
    /// The header fields, besides those that the signature adds.
    var fields: [(name: String, value: String)] = []
    var body: [UInt8] = []

    init(_ method: String, _ path: String) {
        self.method = method
        self.path = path
    }

    /// The target as it appears in the request's first line and in the signature.
    var target: String {
        let text = canonicalQuery
        return S3Request.encoded(path, keepsSlash: true) + (text.isEmpty ? "" : "?" + text)
    }

    private var canonicalQuery: String {
        query.map { (S3Request.encoded($0.name), S3Request.encoded($0.value)) }.sorted { $0 < $1 }.map { "\($0.0)=\($0.1)" }
            .joined(separator: "&")
    }

    /// The fields to send, including the signature. `host`: as in the request.
    func signed(_ credentials: S3Credentials, host: String, region: String, at moment: BackupTimestamp) -> HTTPFields {
        let digest = Hexadecimal.encode(SHA256Digest.hash(body))
        let (time, day) = (moment.compact, String(moment.compact.prefix(8)))
        var all = fields.map { ($0.name.lowercased(), $0.value) }
        all += [("x-amz-content-sha256", digest), ("x-amz-date", time)]
        if let token = credentials.sessionToken { all.append(("x-amz-security-token", token)) }
        let covered = ([("host", host)] + all.filter { $0.0.hasPrefix("x-amz-") }).sorted { $0.0 < $1.0 }
        let names = covered.map(\.0).joined(separator: ";")
        let canonical =
            [method, S3Request.encoded(path, keepsSlash: true), canonicalQuery].joined(separator: "\n") + "\n"
            + covered.map { "\($0.0):\($0.1)\n" }.joined() + "\n\(names)\n\(digest)"
        let scope = "\(day)/\(region)/s3/aws4_request"
        let text = "AWS4-HMAC-SHA256\n\(time)\n\(scope)\n" + Hexadecimal.encode(SHA256Digest.hash(Array(canonical.utf8)))
        var key = Array("AWS4\(credentials.secretKey)".utf8)
        for part in [day, region, "s3", "aws4_request", text] { key = HMACSHA256.hmac(key, Array(part.utf8)) }
        var result = HTTPFields()
        for (name, value) in all { result.append(name, value) }
        result.append(
            "Authorization",
            "AWS4-HMAC-SHA256 Credential=\(credentials.accessKey)/\(scope), SignedHeaders=\(names), Signature=\(Hexadecimal.encode(key))")
        return result
    }

    /// Writes everything except letters, digits and -._~ as %XX.
    static func encoded(_ text: String, keepsSlash: Bool = false) -> String {
        var found = ""
        for byte in text.utf8 {
            switch byte {
            case 0x30...0x39, 0x41...0x5a, 0x61...0x7a, 0x2d, 0x2e, 0x5f, 0x7e: found.unicodeScalars.append(Unicode.Scalar(byte))
            case 0x2f where keepsSlash: found += "/"
            default: found += "%" + Hexadecimal.encode([byte]).uppercased()
            }
        }
        return found
    }
}

/// MD5 in base64, which stores require with locked objects. Nil where the machine's policy forbids MD5.
enum ContentMD5 {
    static func text(_ bytes: [UInt8]) -> String? {
        var digest = [UInt8](repeating: 0, count: 16)
        let isDone = unsafe EVP_Digest(bytes, bytes.count, &digest, nil, EVP_md5(), nil) == 1
        ERR_clear_error()
        return isDone ? Base64.encode(digest) : nil
    }
}
