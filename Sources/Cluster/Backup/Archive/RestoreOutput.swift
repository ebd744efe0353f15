// The file into which a backup is decrypted.

import Glibc
import Linux

package final class RestoreOutput: Sendable {
    /// It opens the file, also in a child process. For an unnamed file, it is valid only while this object exists.
    package let path: String
    /// A path in the file's directory.
    package let place: String
    /// It keeps an unnamed file alive.
    private let descriptor: Int32?

    var isNamed: Bool { descriptor == nil }

    /// The file appears when it is complete.
    package init(named path: String) {
        self.path = path
        place = path
        descriptor = nil
    }

    /// The file loses its name while it is empty, so no data outlives the process, however that ends.
    package init(unnamedAt place: String) throws(ArchiveError) {
        let opened: Int32, process: String
        do throws(SystemError) {
            // In a PID namespace, /proc may know this process by another ID than `getpid` returns.
            process = try FileSystem.linkTarget("/proc/self")
            opened = try FileSystem.openDescriptor(place, O_RDWR | O_CREAT | O_EXCL)
        } catch { throw .disk(error) }
        path = "/proc/\(process)/fd/\(opened)"
        self.place = place
        descriptor = opened
        do throws(SystemError) { try FileSystem.remove(place) } catch { throw .disk(error) }
    }

    deinit { if let descriptor { close(descriptor) } }

    /// Provides a second file of the same kind while `body` runs.
    func withScratchFile(_ body: (RestoreOutput) throws(ArchiveError) -> Void) throws(ArchiveError) {
        let scratch = isNamed ? RestoreOutput(named: place + ".base") : try RestoreOutput(unnamedAt: place + ".base")
        defer { if scratch.isNamed { FileSystem.removeGradually(scratch.path) } }
        try body(scratch)
    }
}
