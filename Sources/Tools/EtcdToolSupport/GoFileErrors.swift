// Reports file errors in the wording of Go, as etcdctl and etcdutl do.

import Glibc
import Linux

package enum GoFileErrors {
    /// Returns why a file cannot be opened for reading, or nil if it can.
    package static func openFailure(toRead path: String) -> String? {
        do throws(SystemError) { _ = try DiskFile(opening: path, O_RDONLY) } catch { return describe(error) }
        return nil
    }

    package static func exists(_ path: String) throws(ToolError) -> Bool {
        do throws(SystemError) { return try FileSystem.exists(path) } catch { throw ToolError(.error, describe(error)) }
    }

    package static func entryExists(_ path: String) throws(ToolError) -> Bool {
        do throws(SystemError) { return try FileSystem.entryExists(path) } catch { throw ToolError(.error, describe(error)) }
    }

    package static func isDirectory(_ path: String) throws(ToolError) -> Bool {
        do throws(SystemError) { return try FileSystem.isDirectory(path) } catch { throw ToolError(.error, describe(error)) }
    }

    package static func sync(_ path: String) throws(ToolError) {
        do throws(SystemError) { try FileSystem.syncFile(path) } catch { throw ToolError(.error, describe(error)) }
    }

    package static func copy(_ from: String, to: String) throws(ToolError) {
        do throws(SystemError) { try FileSystem.copy(from, to: to) } catch { throw ToolError(.error, describe(error)) }
    }

    /// Advice for a file that could not be written.
    package static func advice(_ error: SystemError) -> String {
        switch error.code {
        case ENOSPC, EDQUOT, EFBIG: "not enough disk space: free some, or choose another path; no partial file was left behind"
        case EACCES, EPERM, EROFS: "choose a path that this user can write to"
        case ENOENT: "create the directory first"
        default: ""
        }
    }

    /// The error in Go's form: `open x: no such file or directory`.
    package static func describe(_ error: SystemError) -> String {
        "\(error.call) \(error.subject): \(lowercased(error.reason))"
    }

    private static func lowercased(_ reason: String) -> String { reason.prefix(1).lowercased() + reason.dropFirst() }
}
