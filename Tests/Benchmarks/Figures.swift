// The results of measurements, and their table.

import Glibc
import Primitives

/// The result of one load on one server, or the sum of several.
struct LoadResult {
    /// The rate of each round.
    var rates: [Double] = []
    var count = 0
    var cpu = 0.0
    var latencies = Latencies()

    /// The best round counts, because other work on the machine can only make it slower.
    var rate: Double { rates.max() ?? 0 }
    var cpuPer100k: Double { count == 0 ? 0 : cpu * 100_000 / Double(count) }

    mutating func merge(_ other: LoadResult) {
        rates += other.rates
        count += other.count
        cpu += other.cpu
        latencies.add(other.latencies)
    }
}

/// One line of the table: the same quantity for both servers.
struct ComparisonRow {
    var name: String
    var unit: String
    var ours: Double
    var theirs: Double
    var isBetterHigh = false
    /// How many times better Covey should be.
    var target: Double?
    /// An absolute upper limit for Covey's value, independent of etcd's.
    var limit: Double?

    /// How many times better Covey is.
    var ratio: Double { isBetterHigh ? ours / theirs : theirs / ours }
}

final class BenchReport {
    private var hasHeading = false
    private let etcd: String

    init(etcd: String) { self.etcd = etcd }

    func add(_ title: String, _ figures: [ComparisonRow]) {
        if !hasHeading { print(BenchReport.line(["", "", "covey", etcd, "x", "target"])) }
        hasHeading = true
        print(title)
        for figure in figures { print(BenchReport.line(["  " + figure.name] + BenchReport.cells(figure))) }
        // Needed when the output goes to a file or a pipe.
        fflush(nil)
    }

    func note(_ text: String) { print("  (\(text))") }

    private static func cells(_ figure: ComparisonRow) -> [String] {
        let digits = min(figure.ours, figure.theirs) < 10 ? 2 : min(figure.ours, figure.theirs) < 1000 ? 1 : 0
        return [
            figure.unit, fixed(figure.ours, digits), fixed(figure.theirs, digits), fixed(figure.ratio, 1),
            figure.target.map(short) ?? figure.limit.map { "<= \(short($0))" } ?? "",
        ]
    }

    private static func short(_ number: Double) -> String { fixed(number, number == number.rounded() ? 0 : 1) }

    private static func line(_ cells: [String]) -> String {
        let widths = [44, 10, 12, 12, 8, 8]
        return zip(cells, widths).enumerated()
            .map { $0 < 2 ? $1.0 + spaces($1.1 - $1.0.count) : spaces($1.1 - $1.0.count) + $1.0 }.joined()
    }
}

func spaces(_ count: Int) -> String { String(repeating: " ", count: max(0, count)) }

func fixed(_ value: Double, _ digits: Int) -> String {
    guard value.isFinite else { return "-" }
    var scale = 1.0
    for _ in 0..<digits { scale *= 10 }
    let text = "\(Int((value * scale).rounded()))"
    if digits == 0 { return text }
    let filled = String(repeating: "0", count: max(0, digits + 1 - text.count)) + text
    return filled.dropLast(digits) + "." + filled.suffix(digits)
}
