// Streams data into a temporary file, then syncs and renames it, so that the final path never holds partial contents.

import CLinux

package struct AtomicFileWriter: ~Copyable {
    /// Writeback starts this often. Otherwise the kernel would flush gigabytes at once, and stall the syncs of a WAL on the same disk.
    private static let writebackBytes = 2 << 20

    package let path: String
    package let temporaryPath: String
    private var file: DiskFile
    private var length = 0
    private var isRenamed = false

    /// `temporaryPath` must be in the same directory as `path`. An existing file there is overwritten.
    package init(_ path: String, temporaryPath: String, mode: UInt32 = 0o600) throws(SystemError) {
        file = try FileSystem.createTemporary(temporaryPath, mode: mode)
        self.path = path
        self.temporaryPath = temporaryPath
    }

    deinit { if !isRenamed { FileSystem.removeBestEffort(temporaryPath) } }

    package mutating func append(_ bytes: [UInt8]) throws(SystemError) {
        try file.write(bytes, bytes.indices, at: length)
        length += bytes.count
        guard length % Self.writebackBytes < bytes.count else { return }
        let error = covey_pace_writeback(file.descriptor)
        guard error == 0 else { throw SystemError("write", temporaryPath, code: error) }
    }

    /// Syncs the file, gives it its final name, and syncs the directory.
    package mutating func finish() throws(SystemError) {
        try file.sync()
        try file.close()
        try FileSystem.moveIntoPlace(temporaryPath, path)
        isRenamed = true
        try FileSystem.syncParent(of: path)
    }
}
