// The `.snap` files of a member. A file gets its name only when it is complete, and the newest few are kept.

import Formats
import Linux
import Primitives

package struct SnapDirectory: Sendable {
    package let path: String

    /// How many `.snap` files are kept, as in etcd.
    package static let keptFiles = 5

    package init(_ path: String) { self.path = path }

    /// Durably writes a snapshot file, after which the WAL may refer to it. Returns the time spent encoding and writing, in nanoseconds.
    @discardableResult
    package func save(_ snapshot: SnapFile) throws(LogError) -> (encoding: UInt64, writing: UInt64) {
        let began = Clock.monotonic()
        let bytes = snapshot.encoded()
        let encoded = Clock.monotonic()
        try disk { () throws(SystemError) in
            try FileSystem.replace(path + "/\(snapshot.name)", with: bytes, .snapSave, .snapRename)
        }
        return (encoded - began, Clock.monotonic() - encoded)
    }

    /// The names of the `.snap` files, newest first.
    package func names() throws(LogError) -> [SnapFileName] {
        let names = try disk { () throws(SystemError) in try FileSystem.names(in: path) }
        return names.compactMap { SnapFileName($0) }.sorted(by: >)
    }

    package func read(_ name: SnapFileName) throws(LogError) -> SnapFile {
        let file = path + "/\(name)"
        let bytes = try disk { () throws(SystemError) in try FileSystem.read(file, bytesMax: .max) }
        return try reading { () throws(LogDamage) in try SnapFile(decoding: bytes, file: file) }
    }

    /// Returns the newest readable file that `accepts` approves. Unreadable files are renamed to `.broken` and listed in `broken`.
    package func newest(
        where accepts: (SnapFile) throws(LogError) -> Bool = { _ in true }
    ) throws(LogError) -> (snapshot: SnapFile?, broken: [LogDamage]) {
        var broken: [LogDamage] = []
        for name in try names() {
            var snapshot: SnapFile?
            do throws(LogError) { snapshot = try read(name) } catch {
                guard case .damage(let damage) = error else { throw error }
                broken.append(damage)
                let file = path + "/\(name)"
                try disk { () throws(SystemError) in try FileSystem.rename(file, to: file + ".broken") }
            }
            if let snapshot, try accepts(snapshot) { return (snapshot, broken) }
        }
        return (nil, broken)
    }

    /// Removes all but the newest `count` `.snap` files, and any `.snap.db` files older than those. Returns the removed names.
    @discardableResult
    package func purge(keeping count: Int = SnapDirectory.keptFiles) throws(LogError) -> [String] {
        let all = try names()
        var removed = all.dropFirst(max(1, count)).map { "\($0)" }
        if let oldest = all.prefix(max(1, count)).map(\.index).min() {
            let names = try disk { () throws(SystemError) in try FileSystem.names(in: path) }
            removed += names.filter { SnapDirectory.imageIndex($0).map { $0 < oldest } ?? false }
        }
        for name in removed { try disk { () throws(SystemError) in try FileSystem.remove(path + "/" + name) } }
        return removed
    }

    /// The path of a received database image that waits to be applied.
    package func imagePath(_ index: LogIndex) -> String { path + "/" + hex16(index) + ".snap.db" }

    private static func imageIndex(_ name: String) -> LogIndex? {
        guard name.hasSuffix(".snap.db"), name.utf8.count == 24 else { return nil }
        return LogIndex(name.prefix(16), radix: 16)
    }
}
