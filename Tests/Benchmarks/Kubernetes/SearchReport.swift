// The outcome of the search for the highest sustained node count, as a Markdown table and an SVG plot.

import Glibc

/// The runs of one server.
struct SearchSeries {
    let name: String
    var results: [WorkloadResult] = []

    var highestSustained: WorkloadResult? { results.filter(\.isSustained).max { $0.nodes < $1.nodes } }
    var lowestFailed: WorkloadResult? { results.filter { !$0.isSustained }.min { $0.nodes < $1.nodes } }
}

struct SearchReport {
    let title: String
    let series: [SearchSeries]

    var table: String {
        func row(_ name: String, _ cell: (SearchSeries) -> String?) -> String {
            "| \(name) | \(series.map { cell($0) ?? "-" }.joined(separator: " | ")) |\n"
        }
        func figure(_ name: String, digits: Int, _ value: (WorkloadResult) -> Double) -> String {
            row(name) { $0.highestSustained.map { fixed(value($0), digits) } }
        }
        return [
            row(title) { $0.name }, row("---") { _ in "---:" },
            figure("**highest node count sustained**", digits: 0) { Double($0.nodes) },
            figure("write p99, ms", digits: 1, \.p99),
            figure("cores of all members", digits: 2) { $0.servers.cpuSeconds / $0.seconds },
            figure("CPU per write, us", digits: 0, \.cpuMicrosecondsPerWrite),
            figure("peak anonymous memory of a member, MiB", digits: 0, \.servers.peakAnonymousMebibytes),
            figure("disk bytes per value byte and member", digits: 2, \.diskBytesPerValueByte),
            row("lowest node count not sustained") {
                $0.lowestFailed.map { "\($0.nodes)\($0.isLimitedByGenerator ? " (limited by the load generator)" : "")" }
            },
        ].joined()
    }

    /// The write p99, on a logarithmic axis from 1 ms to 10 s, against the node count.
    var plot: String {
        let (left, right, top, bottom) = (80, 690, 70, 370)
        let nodesMax = series.flatMap(\.results).reduce(1) { max($0, $1.nodes) }
        func x(_ nodes: Int) -> Int { left + (right - left) * nodes / nodesMax }
        func y(_ milliseconds: Double) -> Int { bottom - Int(Double(bottom - top) * log10(max(1, Double.minimum(milliseconds, 1e4))) / 4) }
        var elements = ["<rect width='730' height='430' fill='white'/>"]
        func label(_ text: String, x: Int, y: Int, anchor: String = "middle", color: String = "black") {
            elements.append("<text x='\(x)' y='\(y)' text-anchor='\(anchor)' fill='\(color)'>\(text)</text>")
        }
        label("\(title): write p99", x: (left + right) / 2, y: 24)
        label("nodes (hollow points were not sustained)", x: (left + right) / 2, y: bottom + 44)
        for milliseconds in [1, 10, WorkloadResult.writeMillisecondsMax, 100, 1000, 10_000] {
            let style = milliseconds == WorkloadResult.writeMillisecondsMax ? "stroke='black' stroke-dasharray='4'" : "stroke='#ddd'"
            elements.append("<path d='M\(left) \(y(milliseconds))H\(right)' \(style)/>")
            label("\(fixed(milliseconds, 0)) ms", x: left - 6, y: y(milliseconds) + 4, anchor: "end")
        }
        for nodes in (0...4).map({ nodesMax * $0 / 4 }) { label("\(nodes)", x: x(nodes), y: bottom + 20) }
        for (i, server) in series.enumerated() {
            let color = ["#0072b2", "#d55e00"][i]
            let results = server.results.sorted { $0.nodes < $1.nodes }
            let points = results.map { "\(x($0.nodes)),\(y($0.p99))" }.joined(separator: " ")
            elements.append("<polyline points='\(points)' fill='none' stroke='\(color)' stroke-width='2'/>")
            for result in results {
                let fill = result.isSustained ? color : "white"
                elements.append("<circle cx='\(x(result.nodes))' cy='\(y(result.p99))' r='5' stroke='\(color)' fill='\(fill)'/>")
            }
            let outcome = server.highestSustained.map { "\($0.nodes) nodes" } ?? "no run"
            label("\(server.name): \(outcome) sustained", x: left + 310 * i, y: 52, anchor: "start", color: color)
        }
        return "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 730 430' font-family='sans-serif' font-size='13'>\n"
            + elements.joined(separator: "\n") + "\n</svg>\n"
    }
}
