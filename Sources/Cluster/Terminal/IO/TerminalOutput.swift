import Glibc
import Linux
import Primitives
import Telemetry

/// Writes text to standard output and standard error, unbuffered. Control characters are escaped, so that untrusted text cannot
/// control the terminal.
package enum TerminalOutput {
    /// Prints a command's result. With `-o json`, standard output is reserved for the document, so the text goes to standard error.
    package static func data(_ text: String) {
        write(styled(text), to: isJSONMode.isSet ? STDERR_FILENO : STDOUT_FILENO)
    }
    package static func error(_ text: String) { write(ControlCharacterEscaping.of(text), to: STDERR_FILENO) }
    /// Prints a text that is also recorded in the journal. If standard error goes there too, it would appear twice.
    package static func withoutJournal(_ text: String) { if !JournalStreamDetector.standardErrorIsJournal { error(text) } }

    /// False if the reader has gone away, which is no reason to stop the work.
    @discardableResult
    static func write(_ text: String, to descriptor: Int32) -> Bool {
        var rest = Array(text.utf8)[...]
        while !rest.isEmpty {
            let count = unsafe rest.withUnsafeBytes { unsafe Glibc.write(descriptor, $0.baseAddress, $0.count) }
            if count < 0 && errno == EINTR { continue }
            if count <= 0 { return false }
            rest = rest.dropFirst(count)
        }
        return true
    }
}

/// Reads secrets from standard input, because other users can see a command line.
package enum TerminalInput {
    package static func read() throws(SystemError) -> [UInt8] {
        var bytes: [UInt8] = []
        var buffer = [UInt8](repeating: 0, count: 65536)
        while bytes.count < 1 << 20 {
            let count = unsafe Glibc.read(STDIN_FILENO, &buffer, buffer.count)
            if count < 0 && errno == EINTR { continue }
            guard count >= 0 else { throw SystemError("read", "standard input") }
            if count == 0 { break }
            bytes += buffer[..<count]
        }
        return bytes
    }
}
