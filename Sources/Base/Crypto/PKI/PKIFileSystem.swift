import Digest
import Linux
import Primitives

/// Reads certificates and keys from a `Disk`, and forwards to it for functions that throw `PKIError`.
package struct PKIFileSystem: Sendable {
    /// The files of this machine.
    package static let local = LinuxDisk().pki

    fileprivate let disk: any Disk

    /// Runs any other file operation.
    package func perform<Value>(_ body: (any Disk) throws(SystemError) -> Value) throws(PKIError) -> Value {
        do { return try body(disk) } catch { throw .file(error) }
    }

    package func exists(_ path: String) throws(PKIError) -> Bool { try perform { disk throws(SystemError) in try disk.exists(path) } }

    package func names(in path: String) throws(PKIError) -> [String] {
        try perform { disk throws(SystemError) in try disk.namesIfExists(in: path) }
    }

    package func read(_ path: String) throws(PKIError) -> [UInt8] { try readWithMode(path).bytes }

    package func readIfExists(_ path: String) throws(PKIError) -> [UInt8]? {
        try perform { disk throws(SystemError) in try disk.readIfExists(path) }
    }

    package func readWithMode(_ path: String) throws(PKIError) -> FileSystem.Contents {
        try perform { disk throws(SystemError) in try disk.readWithMode(path) }
    }

    package func write(_ bytes: [UInt8], to path: String, mode: UInt32) throws(PKIError) {
        try perform { disk throws(SystemError) in try disk.write(bytes, to: path, mode: mode) }
    }

    package func rename(_ from: String, to: String) throws(PKIError) {
        try perform { disk throws(SystemError) in try disk.rename(from, to: to) }
    }

    package func remove(_ path: String) throws(PKIError) { try perform { disk throws(SystemError) in try disk.remove(path) } }

    package func makeDirectories(_ path: String, mode: UInt32 = 0o700) throws(PKIError) {
        try perform { disk throws(SystemError) in try disk.makeDirectories(path, mode: mode) }
    }

    package func certificates(_ path: String) throws(PKIError) -> [Certificate] { try Certificate.chain(pem: read(path), source: path) }

    /// With `mustBePrivate`, a world-readable file is rejected.
    package func key(_ path: String, mustBePrivate: Bool = false) throws(PKIError) -> PrivateKey {
        try PrivateKey(pem: keyBytes(path, mustBePrivate: mustBePrivate), source: path)
    }

    package func keyBytes(_ path: String, mustBePrivate: Bool) throws(PKIError) -> [UInt8] {
        let file = try readWithMode(path)
        if mustBePrivate && file.mode & 0o004 != 0 { throw .readableByOthers(path: path, mode: file.mode & 0o777) }
        return file.bytes
    }

    /// The SHA-256 of a file of any size.
    package func digest(_ path: String) throws(PKIError) -> FileDigest {
        let digest = SHA256Digest()
        var size: UInt64 = 0
        try perform { disk throws(SystemError) in
            try disk.forEachChunk(of: path) { chunk in
                digest.update(chunk)
                size += UInt64(chunk.count)
            }
        }
        return FileDigest(sha256: Hexadecimal.encode(digest.finish()), size: size)
    }
}

package struct FileDigest: Sendable, Equatable {
    /// 64 hexadecimal digits.
    package var sha256: String
    package var size: UInt64
}

extension Disk {
    package var pki: PKIFileSystem { PKIFileSystem(disk: self) }
}
