// A minimal parser for the XML responses of S3-compatible stores. It finds elements by name and ignores nesting.

import Primitives

struct S3Response {
    private let text: String

    init(_ bytes: [UInt8]) { text = String(decoding: bytes, as: UTF8.self) }

    /// The text of the first element with this name; nil when there is none.
    func first(_ name: String) -> String? { all(name).first }

    /// The unchanged content of every element with this name.
    func blocks(_ name: String) -> [S3Response] { spans(name).map { S3Response(Array($0.utf8)) } }

    private func all(_ name: String) -> [String] { spans(name).prefix(1).map(Self.plain) }

    private func spans(_ name: String) -> [Substring] {
        let (open, close) = ("<\(name)", "</\(name)>")
        var found: [Substring] = []
        var rest = text.utf8[...]
        while let start = Self.find(open, in: rest) {
            var behind = rest[start...].dropFirst(open.utf8.count)
            // This accepts <Key> and <Key a="b">, but not <KeyCount>.
            guard let next = behind.first, next == 0x3e || next == 0x20 || next == 0x2f else {
                rest = behind
                continue
            }
            guard let bracket = behind.firstIndex(of: 0x3e) else { break }
            if behind[..<bracket].last == 0x2f {
                found.append("")
                rest = behind[bracket...].dropFirst()
                continue
            }
            behind = behind[bracket...].dropFirst()
            guard let end = Self.find(close, in: behind) else { break }
            found.append(Substring(behind[..<end]))
            rest = behind[end...].dropFirst(close.utf8.count)
        }
        return found
    }

    private static func find(_ word: String, in text: Substring.UTF8View) -> Substring.UTF8View.Index? {
        let wanted = Array(word.utf8)
        var at = text.startIndex
        while let start = text[at...].firstIndex(of: wanted[0]) {
            if text[start...].starts(with: wanted) { return start }
            at = text.index(after: start)
        }
        return nil
    }

    private static func plain(_ text: Substring) -> String {
        guard text.contains("&") else { return String(text) }
        var found = ""
        var rest = text
        while let start = rest.firstIndex(of: "&") {
            found += rest[..<start]
            rest = rest[start...]
            guard let end = rest.firstIndex(of: ";") else { break }
            let name = rest[rest.index(after: start)..<end]
            switch name {
            case "amp": found += "&"
            case "lt": found += "<"
            case "gt": found += ">"
            case "quot": found += "\""
            case "apos": found += "'"
            default:
                let number = name.hasPrefix("#x") ? UInt32(name.dropFirst(2), radix: 16) : UInt32(name.dropFirst())
                if let scalar = number.flatMap(Unicode.Scalar.init) { found.unicodeScalars.append(scalar) }
            }
            rest = rest[rest.index(after: end)...]
        }
        return found + rest
    }
}
