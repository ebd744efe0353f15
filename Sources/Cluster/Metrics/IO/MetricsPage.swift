// Selects lines of a page in Prometheus's text format. Agents do so every few seconds, and decoding a whole page takes milliseconds.

package struct MetricsPage {
    private let lines: [ArraySlice<UInt8>]

    package init(_ bytes: [UInt8]) { lines = bytes.split(separator: 0x0a) }

    package func starting(with prefix: String) -> [String] {
        let wanted = Array(prefix.utf8)
        return lines.filter { $0.starts(with: wanted) }.map { String(decoding: $0, as: UTF8.self) }
    }
}
