// The past that the status page shows: a day of plots for each member, and the timeline.

import JSON
import Linux
import Primitives
import Rules

package struct ConsoleHistory: Sendable, Equatable {
    /// By member, oldest first.
    package var plots: [String: [ClusterRates]] = [:]
    package var timeline = EventTimeline()

    private static let membersMax = 16

    /// Reads an agent's response to `GetHistory`.
    package init(_ json: JSONValue = .null) {
        for member in (json["plots"]?.members ?? []).prefix(Self.membersMax) {
            plots[member.name.reported] = Array(Self.points(member.value).suffix(PlotHistoryFile.pointsShown))
        }
        timeline = EventTimeline(json["timeline"])
    }

    package var json: JSONValue {
        .object([
            .init("plots", .object(plots.map { .init($0.key, .string(Base64.encode($0.value.flatMap(\.record)))) })),
            .init("timeline", timeline.json),
        ])
    }

    private static func points(_ encoded: JSONValue) -> [ClusterRates] {
        guard let text = encoded.string, let bytes = Base64.decode(text.utf8) else { return [] }
        return stride(from: 0, to: bytes.count, by: ClusterRates.recordBytes).compactMap {
            ClusterRates(record: bytes[$0..<min($0 + ClusterRates.recordBytes, bytes.count)])
        }
    }

    /// The number of points and events. An observer that was down has fewer.
    package var count: Int { plots.values.reduce(timeline.events.count) { $0 + $1.count } }
}

/// Stores a `ConsoleHistory`. It is only displayed, so nothing is synced, and a file error only leaves a gap.
package struct ConsoleHistoryDirectory: Sendable {
    private static let plotSuffix = ".plot"
    private let path: String
    private var timelinePath: String { path + "/timeline.json" }

    package init(_ path: String) { self.path = path }

    package func read(now: Int64) -> ConsoleHistory {
        var history = ConsoleHistory()
        for name in bestEffort({ try FileSystem.names(in: path) }) ?? [] where name.hasSuffix(Self.plotSuffix) {
            let points = PlotHistoryFile("\(path)/\(name)").read(now: now)
            if !points.isEmpty { history.plots[String(name.dropLast(Self.plotSuffix.count))] = points }
        }
        history.timeline = EventTimeline(bestEffort { try JSONValue(parsing: try FileSystem.read(timelinePath)) })
        return history
    }

    func add(_ points: [String: ClusterRates]) {
        bestEffort { try FileSystem.makeDirectory(path) }
        for (member, point) in points where !member.utf8.contains(UInt8(ascii: "/")) {
            PlotHistoryFile("\(path)/\(member)\(Self.plotSuffix)").add(point)
        }
    }

    /// Adds the events that the model shows to the timeline, and saves it if there are any.
    package func record(_ model: StatusPageModel, in timeline: inout EventTimeline, time: Int64) {
        let before = timeline
        timeline.record(model.report, audit: model.audit, time: time)
        guard timeline != before else { return }
        bestEffort {
            _ = try FileSystem.makeDirectory(path)
            try FileSystem.writeUnsynced(Array(timeline.json.text().utf8), to: timelinePath, mode: 0o600)
        }
    }
}
