// Splits a request target (`/v3/kv/range?x=1`, `http://host/path` or `*`) into path and query, and percent-decodes them.

package struct HTTPRequestTarget: Equatable, Sendable {
    /// The decoded path, which begins with `/` or is `*`. Dot segments are kept, because routes are compared as a whole.
    package var path: String
    package var rawPath: String
    package var rawQuery: String

    /// Nil if the text is not a valid target (it has an invalid escape, or is only a host and port).
    package init?(_ target: String) {
        var bytes = Array(target.utf8)[...]
        if let scheme = ["http://", "https://"].first(where: { target.lowercased().hasPrefix($0) }) {
            bytes = bytes.dropFirst(scheme.utf8.count).drop { $0 != 0x2f && $0 != 0x3f }
            if bytes.first != 0x2f { bytes = ([0x2f] + bytes)[...] }
        }
        if let fragment = bytes.firstIndex(of: 0x23) { bytes = bytes[..<fragment] }
        let split = bytes.firstIndex(of: 0x3f) ?? bytes.endIndex
        let raw = bytes[..<split]
        guard raw.first == 0x2f || Array(raw) == [0x2a], let decoded = PercentEncoding.decode(raw) else { return nil }
        path = String(decoding: decoded, as: UTF8.self)
        rawPath = String(decoding: raw, as: UTF8.self)
        rawQuery = String(decoding: bytes[split...].dropFirst(), as: UTF8.self)
    }

    /// Normalizes a path: removes empty, `.` and `..` segments, and keeps a trailing slash. etcd redirects other paths to this form.
    package static func cleaned(_ path: String) -> String {
        var kept: [Substring] = []
        let parts = path.split(separator: "/", omittingEmptySubsequences: false)
        for part in parts {
            switch part {
            case "", ".": continue
            case "..": _ = kept.popLast()
            default: kept.append(part)
            }
        }
        let endsWithSlash = path.hasSuffix("/") && !kept.isEmpty
        return "/" + kept.joined(separator: "/") + (endsWithSlash ? "/" : "")
    }

    /// The query parameters, in order. As in Go's servers, pairs with an invalid escape or a `;` are omitted.
    package var query: [(name: String, value: String)] {
        rawQuery.utf8.split(separator: 0x26).compactMap { pair in
            if pair.contains(0x3b) { return nil }
            let split = pair.firstIndex(of: 0x3d) ?? pair.endIndex
            guard let name = PercentEncoding.decode(pair[..<split], plusIsBlank: true),
                let value = PercentEncoding.decode(pair[split...].dropFirst(), plusIsBlank: true)
            else { return nil }
            return (String(decoding: name, as: UTF8.self), String(decoding: value, as: UTF8.self))
        }
    }

    package func queryValues(_ name: String) -> [String] { query.filter { $0.name == name }.map(\.value) }
}

package enum PercentEncoding {
    /// Nil when a `%` is not followed by two hexadecimal digits.
    package static func decode(_ bytes: some Collection<UInt8>, plusIsBlank: Bool = false) -> [UInt8]? {
        var out: [UInt8] = []
        out.reserveCapacity(bytes.count)
        var rest = bytes.makeIterator()
        while let byte = rest.next() {
            switch byte {
            case 0x25:
                guard let first = rest.next(), let second = rest.next(), let high = HTTPBodyDecoder.hexValue(first),
                    let low = HTTPBodyDecoder.hexValue(second)
                else { return nil }
                out.append(high << 4 | low)
            case 0x2b where plusIsBlank: out.append(0x20)
            default: out.append(byte)
            }
        }
        return out
    }

    /// Writes everything as %XX except unreserved characters and those in `keeping`.
    package static func encode(_ bytes: some Sequence<UInt8>, keeping: String = "") -> String {
        var out: [UInt8] = []
        let digits = Array("0123456789ABCDEF".utf8)
        for byte in bytes {
            switch byte {
            case 0x30...0x39, 0x41...0x5a, 0x61...0x7a, 0x2d, 0x2e, 0x5f, 0x7e: out.append(byte)
            default:
                if keeping.utf8.contains(byte) {
                    out.append(byte)
                } else {
                    out += [0x25, digits[Int(byte >> 4)], digits[Int(byte & 15)]]
                }
            }
        }
        return String(decoding: out, as: UTF8.self)
    }
}
