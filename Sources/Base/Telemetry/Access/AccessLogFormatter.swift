// Formats access-log lines: who accessed which keys, from where, and with what outcome. Values are never logged.
//
//     {"ts":"2026-12-23T20:31:49.123Z","call":"Put","keys":[{"put":"/team-a/x"}],"revision":812,"changed":true,
//      "user":"alice","certificate":"kube-apiserver","from":"10.0.0.5:41234","bytes":310,"microseconds":1840,"outcome":"ok"}
//
// Client-controlled text is escaped with `AccessLogKeyEscaping`, so that it cannot forge a line or control a terminal.

import Primitives

/// Formats access records as JSON lines. Not thread-safe: it caches the formatted timestamp, which consecutive lines often share.
package struct AccessLogFormatter {
    /// The maximum length of a line. A backward search relies on this bound to find the start of a line.
    package static let lineBytesMax = 32 << 10
    package static let keysBytesMax = 16 << 10
    package static let nameBytesMax = 256
    /// An upper bound for everything in a line except keys and names: punctuation, numbers and the timestamp.
    private static let overheadBytes = 512

    private var second: UInt64 = 0
    private var milliseconds: UInt64 = .max
    private var timeText: Bytes = []

    package init() {}

    package mutating func append(_ page: AccessLogBatch, to text: inout Bytes) {
        page.forEach { append($0, keys: $1, caller: $2, user: $3, failure: $4, to: &text) }
    }

    mutating func append(_ record: AccessLogRecord, keys: RawSpan, caller: Bytes, user: RawSpan, failure: RawSpan, to text: inout Bytes) {
        updateTimestamp(record.time)
        let time = timeText
        let most = min(8 * keys.byteCount, Self.keysBytesMax) + caller.count + 5 * (user.byteCount + failure.byteCount) + Self.overheadBytes
        text.append(addingCapacity: most) { output in
            output.append("{\"ts\":\"")
            output.append(time.rawSpan)
            output.append("\",\"call\":\"")
            output.append(record.method.name)
            output.append("\",\"keys\":[")
            Self.append(keys, leftOut: record.omittedKeys, to: &output)
            output.append("]")
            if record.revision > 0 { Self.append(revision: record.revision, isChange: record.isChange, to: &output) }
            if user.byteCount > 0 { Self.append(",\"user\":\"", user, to: &output) }
            output.append(caller.rawSpan)
            output.append(",\"bytes\":")
            output.append(decimal: UInt64(record.byteCount))
            output.append(",\"microseconds\":")
            output.append(decimal: record.nanoseconds / 1_000)
            if failure.byteCount > 0 {
                Self.append(",\"outcome\":\"", failure, to: &output)
                output.append("}\n")
            } else {
                output.append(",\"outcome\":\"ok\"}\n")
            }
        }
    }

    /// Formats the fields that all lines of one caller share. `host` is the cluster host that the certificate names.
    package static func caller(certificate: String?, host: String? = nil, address: String) -> Bytes {
        let names = (certificate.map { Bytes($0.utf8) } ?? [], Bytes(address.utf8))
        let hostName = host.map { Bytes($0.utf8) } ?? []
        var text: Bytes = []
        text.append(addingCapacity: 5 * (names.0.count + names.1.count + hostName.count) + overheadBytes) { output in
            if certificate != nil { append(",\"certificate\":\"", names.0.rawSpan, to: &output) }
            if host != nil { append(",\"host\":\"", hostName.rawSpan, to: &output) }
            append(",\"from\":\"", names.1.rawSpan, to: &output)
        }
        return text
    }

    /// Appends a line with the number of requests that were not logged individually. `counter` names the reason.
    package mutating func append(counter: String, _ count: Int, at time: UInt64, to text: inout Bytes) {
        updateTimestamp(time)
        text += "{\"ts\":\"".utf8
        text += timeText
        text += "\",\"\(counter)\":\(count)}\n".utf8
    }

    /// Appends the revision of a successful request. `AccessLogSearch` searches for exactly this text.
    static func append(revision: Int64, isChange: Bool, to output: inout OutputSpan<UInt8>) {
        output.append(",\"revision\":")
        output.append(decimal: UInt64(revision))
        if isChange { output.append(",\"changed\":true") }
    }

    private static func append(_ keys: RawSpan, leftOut: Int, to output: inout OutputSpan<UInt8>) {
        let start = output.count
        var leftOut = leftOut
        AccessLogKeyList.forEach(in: keys) { verb, key, end in
            // Reserve space for a fully escaped key and range end, plus punctuation.
            guard output.count - start + 10 * AccessLogKeyEscaping.bytesMax + 64 <= keysBytesMax else {
                leftOut += 1
                return
            }
            output.append(output.count == start ? "{\"" : ",{\"")
            output.append(verb.name)
            output.append("\":\"")
            AccessLogKeyEscaping.append(key, to: &output)
            if end.byteCount > 0 {
                output.append("\",\"end\":\"")
                AccessLogKeyEscaping.append(end, to: &output)
            }
            output.append("\"}")
        }
        guard leftOut > 0 else { return }
        output.append(output.count == start ? "{\"more\":" : ",{\"more\":")
        output.append(decimal: UInt64(leftOut))
        output.append("}")
    }

    private static func append(_ name: StaticString, _ text: RawSpan, to output: inout OutputSpan<UInt8>) {
        output.append(name)
        AccessLogKeyEscaping.append(text, bytesMax: nameBytesMax, to: &output)
        output.append("\"")
    }

    /// Updates the cached timestamp (`2026-12-23T20:31:49.123Z`). Within one second, only the milliseconds are rewritten.
    private mutating func updateTimestamp(_ time: UInt64) {
        let now = time / 1_000_000
        if now == milliseconds { return }
        milliseconds = now
        if now / 1_000 != second || timeText.isEmpty {
            second = now / 1_000
            timeText = Bytes(LogTimestampFormatter.text(time).utf8)
        }
        for (place, unit) in [(20, UInt64(100)), (21, 10), (22, 1)] { timeText[place] = 0x30 + UInt8(now % 1_000 / unit % 10) }
    }
}

/// Escapes a key for a JSON string: printable ASCII is unchanged, a backslash is doubled, and any other byte becomes `\x1b`. The
/// backslashes of these escapes are then doubled again for JSON.
package enum AccessLogKeyEscaping {
    package static let bytesMax = 1_024

    package static func append(_ key: RawSpan, bytesMax: Int = bytesMax, to text: inout Bytes) {
        text.append(addingCapacity: 5 * min(key.byteCount, bytesMax) + 3) { append(key, bytesMax: bytesMax, to: &$0) }
    }

    /// `output` needs free capacity for five times the key's length, plus three bytes.
    static func append(_ key: RawSpan, bytesMax: Int = bytesMax, to output: inout OutputSpan<UInt8>) {
        let shown = key.extracting(first: min(key.byteCount, bytesMax))
        if isPlain(shown) { output.append(shown) } else { escape(shown, to: &output) }
        if shown.byteCount < key.byteCount { output.append("...") }
    }

    /// Whether the key needs no escaping, which is true of nearly all keys. Checks eight bytes at a time.
    private static func isPlain(_ key: RawSpan) -> Bool {
        var place = 0
        while place + 8 <= key.byteCount {
            if !arePlain(key.eightBytes(at: place)) { return false }
            place += 8
        }
        while place < key.byteCount {
            let byte = key[byte: place]
            if byte &- 0x20 >= 0x5f || byte == 0x22 || byte == 0x5c { return false }
            place += 1
        }
        return true
    }

    /// Checks eight bytes at once with bit tricks. A byte that needs escaping ends up with its top bit set: it was set already, or a
    /// subtraction borrows, or an addition carries. A borrow can affect the next byte, but only if some byte needs escaping anyway.
    private static func arePlain(_ bytes: UInt64) -> Bool {
        let ones: UInt64 = 0x0101_0101_0101_0101
        func hasZero(_ value: UInt64) -> UInt64 { (value &- ones) & ~value }
        let wrong = bytes | (bytes &- ones &* 0x20) | (bytes &+ ones) | hasZero(bytes ^ ones &* 0x22) | hasZero(bytes ^ ones &* 0x5c)
        return wrong & (ones &* 0x80) == 0
    }

    private static func escape(_ key: RawSpan, to output: inout OutputSpan<UInt8>) {
        for place in 0..<key.byteCount {
            let byte = key[byte: place]
            switch byte {
            case 0x22: output.append("\\\"")
            case 0x5c: output.append("\\\\\\\\")
            case 0x20..<0x7f: output.append(byte)
            default:
                output.append("\\\\x")
                output.append(digit(byte >> 4))
                output.append(digit(byte & 15))
            }
        }
    }

    /// The escaped key as a string, for log messages.
    package static func text(_ key: Bytes) -> String {
        var text: Bytes = []
        append(key.rawSpan, to: &text)
        return String(decoding: text, as: UTF8.self)
    }

    private static func digit(_ value: UInt8) -> UInt8 { value < 10 ? 0x30 + value : 0x57 + value }

    /// Reverses the escaping of `append`. A key that was truncated cannot be recovered.
    package static func key(_ text: String) -> Bytes? {
        var key: Bytes = []
        var rest = Bytes(text.utf8)[...]
        while let byte = rest.popFirst() {
            guard byte == 0x5c else {
                key.append(byte)
                continue
            }
            switch rest.popFirst() {
            case 0x5c: key.append(0x5c)
            case 0x78:
                guard let value = UInt8(String(decoding: rest.prefix(2), as: UTF8.self), radix: 16) else { return nil }
                key.append(value)
                rest = rest.dropFirst(2)
            default: return nil
            }
        }
        return key
    }
}

extension OutputSpan where Element == UInt8 {
    @inline(__always)
    @_lifetime(self: copy self)
    fileprivate mutating func append(_ text: StaticString) {
        text.withUTF8Buffer { letters in unsafe append(RawSpan(_unsafeBytes: UnsafeRawBufferPointer(letters))) }
    }

    /// Appends a decimal number without allocating a string, and divides only by a constant, which is fast.
    @_lifetime(self: copy self)
    fileprivate mutating func append(decimal number: UInt64) {
        var digits = InlineArray<20, UInt8>(repeating: 0)
        var first = digits.count, rest = number
        repeat {
            let next = rest / 10
            first -= 1
            digits[first] = 0x30 + UInt8(truncatingIfNeeded: rest &- next &* 10)
            rest = next
        } while rest > 0
        while first < digits.count {
            append(digits[first])
            first += 1
        }
    }
}
