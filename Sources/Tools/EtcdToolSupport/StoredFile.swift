// Reads the local files that commands need.

import CLinux
import Glibc
import Linux
import Primitives

package enum StoredFile {
    /// Why a file cannot be read, in the words of Go's `open`; nil when it can be read.
    package static func refusal(toRead path: String) -> String? {
        let descriptor = unsafe covey_open(path, O_RDONLY, 0)
        guard descriptor >= 0 else { return "open \(path): \(lowercased(SystemError("open", path).reason))" }
        close(descriptor)
        return nil
    }

    package static func size(_ path: String) throws(SystemError) -> Int {
        let descriptor = unsafe covey_open(path, O_RDONLY, 0)
        guard descriptor >= 0 else { throw SystemError("stat", path) }
        defer { close(descriptor) }
        var status = stat()
        guard unsafe fstat(descriptor, &status) == 0 else { throw SystemError("stat", path) }
        return Int(status.st_size)
    }

    package static func exists(_ path: String) -> Bool { unsafe access(path, F_OK) == 0 }

    package static func read(_ path: String) throws(SystemError) -> Bytes {
        let descriptor = unsafe covey_open(path, O_RDONLY, 0)
        guard descriptor >= 0 else { throw SystemError("open", path) }
        defer { close(descriptor) }
        var bytes: Bytes = []
        bytes.reserveCapacity(try size(path) + 1)
        var piece = Bytes(repeating: 0, count: 1 << 20)
        while true {
            let count = unsafe piece.withUnsafeMutableBytes { unsafe Glibc.read(descriptor, $0.baseAddress, $0.count) }
            if count == 0 { return bytes }
            if count < 0 {
                if errno == EINTR { continue }
                throw SystemError("read", path)
            }
            bytes += piece[..<count]
        }
    }

    /// Advice for a file that could not be written.
    package static func advice(_ error: SystemError) -> String {
        switch error.code {
        case ENOSPC, EDQUOT, EFBIG: "there is no space for the file: free some, or name another path; no partial file was left behind"
        case EACCES, EPERM, EROFS: "name a path that this user may write to"
        case ENOENT: "create the directory first"
        default: ""
        }
    }

    /// The error in Go's form: `open x: no such file or directory`.
    package static func shown(_ error: SystemError) -> String {
        "\(error.call) \(error.subject): \(lowercased(error.reason))"
    }

    private static func lowercased(_ reason: String) -> String { reason.prefix(1).lowercased() + reason.dropFirst() }
}
