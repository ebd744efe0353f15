// Rejects words that the project once used in place of standard terms. It checks file names and the text of all files: code, strings,
// comments and documents. Words that also have a legitimate meaning ("answer", "program", "level") are left to review.

import Foundation
import Testing

/// The retired words, each with its replacement. A word has at most 12 letters (see `RetiredWordScanner.code`).
private let retiredWords: [(forms: String, replacement: String)] = [
    ("authority authorities", "CA, or certificate authority"),
    ("breath breaths breathe breathes breather", "yield point"),
    ("conductor conducted conducting", "coordinator, or coordinate"),
    ("door doors", "handle, channel or client"),
    ("enrolment", "enrollment"),
    ("folder folders", "directory"),
    ("keeper keepers", "host state, or a noun that says what it does"),
    ("mend mends mended mending mendings", "repair"),
    ("news", "status or progress"),
    ("patience", "timeout"),
    ("piece pieces", "chunk"),
    ("refounding", "disaster recovery"),
    ("remembrance", "ack watermark"),
    ("seal seals sealed sealer sealing unseal unsealed unsealer", "encrypt or decrypt"),
    ("sight sights", "observation"),
    ("straggler stragglers", "lagging voter"),
    ("stranger strangers", "unauthenticated client"),
    ("told untold", "logged, notified or reported"),
    ("trouble troubles", "problem or failure"),
    ("wish wishes", "desired state or request"),
]

/// Texts that may contain a retired word, in files whose path starts with one of `paths`. Case matters.
private let allowedTexts: [(texts: [String], paths: [String])] = [
    // Standard terms of X.509, names in OpenSSL and kubeconfig files, and Go's error message.
    (["certificate authorit", "Certificate authorit", "CertificateAuthority", "CERTIFICATE AUTHORITY"], [""]),
    (["NID_authority_key_identifier", "authorityKeyIdentifier", "certificate-authority", "signed by unknown authority"], [""]),
    (["X509_get0_authority_key_id"], [""]),
    // The host and port of a URL, as HTTP names them.
    ([":authority", "origin.authority", "settings.authority"], [""]),
    (["authority"], ["Sources/Net/", "Sources/Client/Transport/", "Tests/Unit/Transport/"]),
    // A marker that members send to each other.
    (["\"mend\""], ["Sources/Server/Replica/"]),
    // The plaintext of a file that the age tool encrypted.
    (["sealed by age itself"], ["Tests/Unit/Backup/"]),
]

/// A file is not checked if its path contains one of these.
private let uncheckedPaths = [
    "/Data/", "/transcripts/",  // recorded output
    "CHANGELOG.md", "docs/concepts/glossary.md", "RetiredWordTests.swift",  // these name the old words on purpose
    "/__pycache__/", "/.", "NOTE",  // not under version control
]

private struct RetiredWordScanner {
    /// The advice for each retired word, by the word's `code`.
    private var advice: [UInt64: String] = [:]

    init() {
        for (forms, replacement) in retiredWords {
            for word in forms.split(separator: " ") { advice[Self.code(word)] = "replace \"\(word)\" with \(replacement)" }
        }
    }

    /// Packs a word into five bits per letter, which ignores case. Comparing numbers keeps the scan fast in a debug build.
    private static func code(_ word: Substring) -> UInt64 { word.utf8.reduce(0) { $0 << 5 | UInt64($1 & 31) } }

    /// Returns "path:line: advice" for each retired word in a file. Line 0 is the path itself.
    func findings(path: String, content: [UInt8]) -> [String] {
        let allowed = allowedTexts.filter { $0.paths.contains(where: path.hasPrefix) }.flatMap(\.texts)
        let bytes = Array(path.utf8) + [0x0a] + content
        var found: [String] = []
        var lastLine = -1
        for match in matches(in: bytes) where match.line != lastLine {
            lastLine = match.line
            var line = String(decoding: bytes[match.lineStart...].prefix { $0 != 0x0a }, as: UTF8.self)
            for text in allowed { line = line.replacingOccurrences(of: text, with: " ") }
            found += matches(in: Array(line.utf8)).map { "\(path):\(match.line): \($0.advice)" }
        }
        return found
    }

    /// Splits text into words, at every byte that is not a letter and at camel case (`readCAFolder` has three), and returns the retired
    /// ones. Binary data has none.
    private func matches(in text: [UInt8]) -> [(line: Int, lineStart: Int, advice: String)] {
        // Two line ends finish the last word, and make it safe to read one byte ahead.
        (text + [0x0a, 0x0a]).withUnsafeBufferPointer { buffer in
            let (bytes, end) = (buffer.baseAddress!, buffer.count - 1)
            var found: [(line: Int, lineStart: Int, advice: String)] = []
            var (position, line, lineStart, length) = (0, 0, 0, 0)
            var word: UInt64 = 0
            var wasLower = false
            while position < end {
                let byte = bytes[position]
                let isLower = byte >= 0x61 && byte <= 0x7a
                let isUpper = !isLower && byte >= 0x41 && byte <= 0x5a
                if !isLower, length > 0, !isUpper || wasLower || bytes[position + 1] >= 0x61 && bytes[position + 1] <= 0x7a {
                    if length > 3, length <= 12, let text = advice[word] { found.append((line, lineStart, text)) }
                    (word, length) = (0, 0)
                }
                position += 1
                wasLower = isLower
                if isLower || isUpper {
                    word = word &<< 5 | UInt64(byte & 31)
                    length += 1
                } else if byte == 0x0a {
                    (line, lineStart) = (line + 1, position)
                } else if byte == 0x5c, bytes[position] == 0x6e {
                    position += 1  // the n of "\n" does not belong to the next word
                } else if byte == 0 {
                    return []
                }
            }
            return found
        }
    }
}

@Suite struct RetiredWordTests {
    @Test func `no file uses a retired word`() throws {
        let root = String(#filePath.dropLast("Tests/Unit/Lint/RetiredWordTests.swift".count))
        let manager = FileManager.default
        var paths = try manager.contentsOfDirectory(atPath: root).filter { $0.hasSuffix(".md") } + ["Makefile", "Package.swift"]
        for directory in ["Sources", "Tests", "Units", "Templates", "Inventory", "docs"] {
            paths += try manager.subpathsOfDirectory(atPath: root + directory).map { directory + "/" + $0 }
        }
        let scanner = RetiredWordScanner()
        var found: [String] = []
        var checked = 0
        for path in paths.sorted() where !uncheckedPaths.contains(where: { path.contains($0) }) {
            var isDirectory: ObjCBool = false
            guard manager.fileExists(atPath: root + path, isDirectory: &isDirectory), !isDirectory.boolValue else { continue }
            found += scanner.findings(path: path, content: Array(try Data(contentsOf: URL(fileURLWithPath: root + path))))
            checked += 1
        }
        #expect(checked > 1_000)
        #expect(found == [])
    }

    @Test(arguments: [
        ("Sources/A.swift", "let a = 1\nlet caFolder = 2", ["2: replace \"folder\" with directory"]),
        ("Sources/A.swift", "readCAFolders()", ["1: replace \"folders\" with directory"]),
        ("Sources/A.swift", #"log("one\npiece")"#, ["1: replace \"piece\" with chunk"]),
        ("Sources/Store+Mending.swift", "", ["0: replace \"mending\" with repair"]),
        ("Tests/a.py", "MAX_PATIENCE = 3", ["1: replace \"patience\" with timeout"]),
        ("README.md", "We recommend an indoor certificate authority.", []),
        ("README.md", "The certificate authority's folder", ["1: replace \"folder\" with directory"]),
        ("Sources/A.swift", "repair()  // a folder", ["1: replace \"folder\" with directory"]),
    ])
    func `retired words are found in identifiers, text and file names`(path: String, content: String, expected: [String]) {
        #expect(RetiredWordScanner().findings(path: path, content: Array(content.utf8)) == expected.map { "\(path):\($0)" })
    }

    @Test func `every retired word has a length that the scanner checks`() {
        #expect(retiredWords.flatMap { $0.forms.split(separator: " ") }.filter { !(4...12).contains($0.count) } == [])
    }
}
