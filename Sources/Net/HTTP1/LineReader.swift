// Assembles the lines of a head from arbitrary chunks. All checks apply to whole lines or to totals, so the result does not depend on where
// the input was split.

import Primitives

struct LineReader: Sendable {
    /// The current line. Every line is copied here, even if it arrived in one chunk: heads are short, and a single code path is easier to
    /// verify.
    private var line: [UInt8] = []
    /// The size of all lines of this head so far.
    private(set) var headBytes = 0

    mutating func startHead() {
        line.removeAll(keepingCapacity: true)
        headBytes = 0
    }

    var isEmpty: Bool { line.isEmpty && headBytes == 0 }

    /// Returns the next line without its CR LF; nil if the chunk ends first.
    mutating func next(
        _ bytes: RawSpan, _ position: inout Int, lineMax: Int, headMax: Int
    ) throws(HTTPError) -> [UInt8]? {
        while position < bytes.byteCount {
            let byte = bytes[byte: position]
            position += 1
            line.append(byte)
            if line.count > lineMax { throw .lineTooLong(limit: lineMax) }
            if headBytes + line.count > headMax { throw .headTooLarge(limit: headMax) }
            guard byte == 0x0a else { continue }
            headBytes += line.count
            defer { line.removeAll(keepingCapacity: true) }
            guard line.count >= 2, line[line.count - 2] == 0x0d else { throw .lineEnd }
            let whole = Array(line.dropLast(2))
            if whole.contains(0x0d) { throw .lineEnd }
            return whole
        }
        return nil
    }

    /// Splits a header line into name and value.
    static func field(_ line: [UInt8]) throws(HTTPError) -> HTTPFields.Field {
        if HTTPGrammar.isBlank(line[0]) { throw .foldedField }
        guard let colon = line.firstIndex(of: 0x3a), HTTPGrammar.isToken(line[..<colon]) else { throw .fieldName }
        let value = HTTPGrammar.trimmed(line[(colon + 1)...])
        guard value.allSatisfy(HTTPGrammar.isFieldContent) else { throw .fieldValue }
        return HTTPFields.Field(
            String(decoding: line[..<colon], as: UTF8.self), String(decoding: value, as: UTF8.self))
    }
}
