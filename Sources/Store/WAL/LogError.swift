// The errors that prevent the WAL from opening, or stop it from accepting writes.

import Formats
import Linux

package enum LogError: Error, Equatable, Sendable, CustomStringConvertible {
    /// An I/O error. Writes that were not yet reported as durable never will be.
    case disk(SystemError)
    /// A WAL segment or snapshot file is corrupt.
    case damage(LogDamage)
    case exists(String)
    case missing(String)

    package var description: String {
        switch self {
        case .disk(let error):
            "\(error). Nothing more is written to this log and nothing more is acknowledged; "
                + "check the disk and its free space, then start the member again."
        case .damage(let damage): damage.description
        case .exists(let path): "\(path) already holds a log. Open it, or choose an empty data directory."
        case .missing(let path): "\(path) holds no log. Check the data directory, or bootstrap the member."
        }
    }
}

/// Runs `body`, and wraps any system error in `LogError.disk`.
func disk<Result: ~Copyable>(_ body: () throws(SystemError) -> Result) throws(LogError) -> Result {
    do { return try body() } catch { throw .disk(error) }
}

func reading<Result: ~Copyable>(_ body: () throws(LogDamage) -> Result) throws(LogError) -> Result {
    do { return try body() } catch { throw .damage(error) }
}
