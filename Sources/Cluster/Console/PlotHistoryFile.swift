// Stores the last day of a member's plots in a fixed-size ring file. There is a record every twenty seconds, at an offset derived from its
// time. Reading skips records that are stale, torn or invalid. The file is never synced; after a power failure the plots have a gap.

import Crypto
import Glibc
import Linux
import Primitives
import Rules

package struct PlotHistoryFile: Sendable {
    package static let interval: Int64 = 20
    private static let places: Int64 = 86_400 / interval
    /// The number of points that the page shows.
    package static let pointsShown = Int(places)

    let path: String

    package init(_ path: String) { self.path = path }

    /// Saves a point. Errors are ignored, because they only leave a gap in the plots.
    package func add(_ rates: ClusterRates) {
        let place = rates.time / Self.interval % Self.places * Int64(ClusterRates.recordBytes)
        let record = rates.record
        bestEffort { try DiskFile(opening: path, O_WRONLY | O_CREAT | O_NOFOLLOW).write(record, record.indices, at: Int(place)) }
    }

    /// The points of the last day, the oldest first. `now`: seconds since 1970.
    package func read(now: Int64) -> [ClusterRates] {
        // There is no file before the first point. An unreadable one only leaves the plots empty.
        guard let bytes = bestEffort({ try FileSystem.read(path) }) else { return [] }
        let since = now - Int64(Self.pointsShown) * Self.interval
        var points: [ClusterRates] = []
        for start in stride(from: 0, to: min(bytes.count, Int(Self.places) * ClusterRates.recordBytes), by: ClusterRates.recordBytes) {
            guard let point = ClusterRates(record: bytes[start..<min(start + ClusterRates.recordBytes, bytes.count)]) else { continue }
            if point.time > since && point.time <= now { points.append(point) }
        }
        return points.sorted { $0.time < $1.time }
    }
}
