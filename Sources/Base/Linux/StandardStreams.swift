// Helpers for a command's stdin, stdout and stderr: writing whole buffers, reading lines, and turning off the terminal's echo for
// passwords.

import CLinux
import Glibc

package enum StandardStreams {
    /// Writes all bytes. Returns false on an error, such as a closed pipe.
    @discardableResult
    package static func write(_ descriptor: Int32, _ bytes: [UInt8]) -> Bool {
        var done = 0
        while done < bytes.count {
            let count = unsafe bytes.withUnsafeBytes {
                unsafe Glibc.write(descriptor, $0.baseAddress! + done, $0.count - done)
            }
            if count < 0 {
                if errno == EINTR { continue }
                return false
            }
            done += count
        }
        return true
    }

    package static func isTerminal(_ descriptor: Int32) -> Bool { isatty(descriptor) == 1 }

    /// The width of the terminal in columns; 80 when it is unknown.
    package static func columns(_ descriptor: Int32) -> Int {
        var size = winsize()
        guard unsafe ioctl(descriptor, UInt(TIOCGWINSZ), &size) == 0, size.ws_col > 0 else { return 80 }
        return Int(size.ws_col)
    }

    /// Runs `body` with terminal echo turned off, if stdin is a terminal.
    package static func withoutEcho<Result>(_ body: () -> Result) -> Result {
        var settings = termios()
        guard isatty(0) == 1, unsafe tcgetattr(0, &settings) == 0 else { return body() }
        var noEchoSettings = settings
        noEchoSettings.c_lflag &= ~tcflag_t(ECHO)
        // TCSADRAIN keeps pending input, because a script that drives the terminal may send the password before the prompt.
        unsafe tcsetattr(0, TCSADRAIN, &noEchoSettings)
        defer { unsafe tcsetattr(0, TCSADRAIN, &settings) }
        return body()
    }
}

/// Reads standard input on demand. Only one task at a time may use it.
package final class StandardInput {
    private var buffer: [UInt8] = []
    private var start = 0
    private var ended = false

    package init() {}

    /// Reads to the end of the input.
    package func readAll() -> [UInt8] {
        while fill() {}
        defer { start = buffer.count }
        return Array(buffer[start...])
    }

    /// Returns the next line without its line break; nil at the end of the input. `partial`: also return an unfinished last line.
    package func readLine(partial: Bool = false) -> [UInt8]? {
        var searched = start
        while true {
            if let end = buffer[searched...].firstIndex(of: 0x0a) {
                defer { start = end + 1 }
                return Array(buffer[start..<end])
            }
            searched = buffer.count
            let waiting = buffer.count - start
            if !fill() { break }
            // `fill` may have moved the waiting bytes to the front.
            searched = start + waiting
        }
        guard partial, start < buffer.count else { return nil }
        defer { start = buffer.count }
        return Array(buffer[start...])
    }

    /// Reads more input into the buffer. Returns false at the end of the input.
    private func fill() -> Bool {
        guard !ended else { return false }
        if start > 65536 {
            buffer.removeFirst(start)
            start = 0
        }
        var chunk = [UInt8](repeating: 0, count: 65536)
        while true {
            let count = unsafe chunk.withUnsafeMutableBytes { unsafe Glibc.read(0, $0.baseAddress, $0.count) }
            if count > 0 {
                buffer += chunk[..<count]
                return true
            }
            if count < 0, errno == EINTR { continue }
            ended = true
            return false
        }
    }
}
