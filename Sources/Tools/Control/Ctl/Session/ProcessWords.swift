// The arguments of our own command line as raw bytes. The runtime passes them to `main` only after repairing invalid text.

import CLI
import Linux
import Primitives

enum ProcessWords {
    /// The same arguments, taken from the kernel where the given ones show signs of repair.
    static func exact(_ words: [String]) -> [String] {
        // If the file cannot be read, the repaired words are used.
        guard words.contains(where: { $0.unicodeScalars.contains("\u{fffd}") }),
            let bytes = try? StoredFile.read("/proc/self/cmdline")
        else { return words }
        let all = bytes.split(separator: 0, omittingEmptySubsequences: false).dropLast()
        guard all.count >= words.count else { return words }
        return all.suffix(words.count).map { ArgumentText.text(of: $0) }
    }
}
