// Recovers the exact bytes of the command line. Swift's runtime replaces invalid UTF-8 in arguments with U+FFFD.

import CLI
import Linux
import Primitives

package enum RawArguments {
    /// Returns the arguments, reread from /proc if any of them contains U+FFFD.
    package static func exact(_ words: [String]) -> [String] {
        // If /proc cannot be read, the runtime's arguments are used.
        guard words.contains(where: { $0.unicodeScalars.contains("\u{fffd}") }),
            let bytes = bestEffort({ try FileSystem.read("/proc/self/cmdline") })
        else { return words }
        let all = bytes.split(separator: 0, omittingEmptySubsequences: false).dropLast()
        guard all.count >= words.count else { return words }
        return all.suffix(words.count).map { ArgumentBytesCodec.text(of: $0) }
    }
}
