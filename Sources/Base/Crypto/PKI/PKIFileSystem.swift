import Linux

/// Forwards to `FileSystem` for functions that throw `PKIError`, wrapping failures in `PKIError.file`.
package enum PKIFileSystem {
    /// Runs any other file operation.
    package static func perform<Value>(_ body: () throws(SystemError) -> Value) throws(PKIError) -> Value {
        do { return try body() } catch { throw .file(error) }
    }

    package static func exists(_ path: String) throws(PKIError) -> Bool {
        do throws(SystemError) { return try FileSystem.exists(path) } catch { throw .file(error) }
    }

    package static func read(_ path: String) throws(PKIError) -> [UInt8] { try readWithMode(path).bytes }

    package static func readIfExists(_ path: String) throws(PKIError) -> [UInt8]? {
        do throws(SystemError) { return try FileSystem.readIfExists(path) } catch { throw .file(error) }
    }

    package static func rename(_ from: String, to: String) throws(PKIError) {
        do throws(SystemError) { try FileSystem.rename(from, to: to) } catch { throw .file(error) }
    }

    package static func remove(_ path: String) throws(PKIError) {
        do throws(SystemError) { try FileSystem.remove(path) } catch { throw .file(error) }
    }

    package static func readWithMode(_ path: String) throws(PKIError) -> FileSystem.Contents {
        do throws(SystemError) { return try FileSystem.readWithMode(path) } catch { throw .file(error) }
    }

    package static func write(_ bytes: [UInt8], to path: String, mode: UInt32) throws(PKIError) {
        do throws(SystemError) { try FileSystem.write(bytes, to: path, mode: mode) } catch { throw .file(error) }
    }

    package static func makeDirectories(_ path: String, mode: UInt32 = 0o700) throws(PKIError) {
        do throws(SystemError) { try FileSystem.makeDirectories(path, mode: mode) } catch { throw .file(error) }
    }

    package static func syncParent(of path: String) throws(PKIError) {
        do throws(SystemError) { try FileSystem.syncParent(of: path) } catch { throw .file(error) }
    }
}
