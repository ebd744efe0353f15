// A failed system call: its name, the path or address that it was called on, and its errno.

import CLinux
import Glibc

package struct SystemError: Error, Equatable, CustomStringConvertible, Sendable {
    package var call: String
    /// The path or address that the call used. May be empty.
    package var subject: String
    package var code: Int32
    /// Replaces the text of `code` when Covey, not the kernel, refused the call.
    package var detail: String?

    package init(_ call: String, _ subject: String = "", code: Int32 = errno, detail: String? = nil) {
        self.call = call
        self.subject = subject
        self.code = code
        self.detail = detail
    }

    package var reason: String {
        if let detail { return detail }
        return unsafe String(cString: strerror(code))
    }

    package var description: String {
        subject.isEmpty ? "\(call): \(reason)" : "\(call) \(subject): \(reason)"
    }
}
