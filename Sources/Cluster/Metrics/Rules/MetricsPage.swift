// Selects lines of a page in Prometheus's text format. Agents do so every few seconds, and decoding a whole page takes milliseconds.

package struct MetricsPage {
    private let bytes: [UInt8]

    package init(_ bytes: [UInt8]) { self.bytes = bytes }

    package func starting(with prefix: String) -> [String] {
        let wanted = Array(prefix.utf8)
        var found: [String] = []
        var start = 0
        while start < bytes.count {
            var end = start
            while end < bytes.count, bytes[end] != 0x0a { end += 1 }
            if bytes[start] == wanted.first, bytes[start..<end].starts(with: wanted) {
                found.append(String(decoding: bytes[start..<end], as: UTF8.self))
            }
            start = end + 1
        }
        return found
    }
}
