// Prints progress messages: one line per event, on standard error, with the time in UTC.

import Glibc
import Inventory
import Linux
import Primitives
import Rules
import Telemetry

package struct ProgressLog: Sendable {
    /// The width of the column with the hosts' names.
    package var nameWidth = 0

    package init(nameWidth: Int = 0) { self.nameWidth = nameWidth }

    package init(_ inventory: Inventory) { nameWidth = inventory.hosts.map(\.name.count).max() ?? 0 }

    package func log(_ name: String, _ text: String) {
        let blank = String(repeating: " ", count: max(0, nameWidth - name.count))
        TerminalOutput.error("\(UTCTime.clock(Clock.wall()))  \(name)\(blank)  \(text)\n")
    }

    package func log(_ text: String) { TerminalOutput.error("\(UTCTime.clock(Clock.wall()))  \(text)\n") }

    /// `1.3 s`
    package static func seconds(_ nanoseconds: UInt64) -> String {
        let tenths = (nanoseconds + 50_000_000) / 100_000_000
        return tenths % 10 == 0 ? "\(tenths / 10) s" : "\(tenths / 10).\(tenths % 10) s"
    }
}
