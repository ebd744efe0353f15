// Builds a data directory under a temporary name, and renames it only when all its contents are durable, so that a server can never start
// from a half-built directory.
//
//     DIR does not exist        built in DIR.part, renamed to DIR
//     DIR exists and is empty   (it may be a mount point) built in DIR/.part/member, renamed to DIR/member
//
// A separate WAL directory is built in WAL.part and renamed first. A crash between the two renames leaves a WAL without a data directory,
// from which no server starts. The next attempt removes the leftovers of an interrupted one.

import EtcdToolSupport
import Formats
import Glibc
import Linux
import Primitives
import WAL

final class DataDirectoryBuilder {
    /// The paths of the temporary directory that is being built, including its WAL directory.
    let data: DataDirectory
    /// The final path of the directory.
    let directory: String
    let walDirectory: String
    let format: DataFormat
    private let part: String
    private let isInside: Bool
    private let walPart: String?
    /// Held until this object is released, so that no other process builds the same directory.
    private var lock: DirectoryLock?
    /// Whether `deinit` may delete `part`. False until the path has been checked, because `deinit` also runs if the initialiser throws, and
    /// false again after the final rename.
    private var removesPart = false

    private static let partName = ".part"
    private static let ownNames: Set<String> = ["member"]
    private static let ownMemberNames: Set<String> = [
        "wal", "snap", "store", "store.tmp", "covey.json", "covey.json.tmp", "lock",
    ]

    /// Prepares a temporary directory for `directory`. `isOurs`: true for a Covey data directory, false for an etcd one.
    init(_ directory: String, wal: String?, isOurs: Bool = true, format: DataFormat = .newest) throws(ToolError) {
        self.format = format
        let directory = DataDirectoryBuilder.trimmed(directory)
        self.directory = directory
        walDirectory = wal.map(DataDirectoryBuilder.trimmed) ?? directory + "/member/wal"
        isInside = try GoFileErrors.entryExists(directory)
        guard !isInside || DataDirectoryBuilder.isEmpty(directory) else {
            throw ToolError(.error, "data-dir \(quoted(directory)) not empty or could not be read")
        }
        let isWalInside = walDirectory.hasPrefix(directory + "/")
        if !isWalInside, try GoFileErrors.entryExists(walDirectory) {
            throw ToolError(.error, "wal-dir \(quoted(walDirectory)) exists")
        }
        part = isInside ? directory + "/" + DataDirectoryBuilder.partName : directory + ".part"
        let isDefault = walDirectory == directory + "/member/wal"
        if isInside && isWalInside && !isDefault {
            // The final rename moves only `member`, so a WAL elsewhere in the directory must be built and renamed separately.
            walPart = walDirectory + ".part"
            data = DataDirectory(part, wal: walPart)
        } else if isWalInside {
            walPart = nil
            data = DataDirectory(part, wal: part + walDirectory.dropFirst(directory.count))
        } else {
            walPart = walDirectory + ".part"
            data = DataDirectory(part, wal: walPart)
        }
        try removeLeftovers()
        removesPart = true
        lock = try DataDirectoryBuilder.onDirectory { () throws(DataDirectoryError) in try data.prepare() }
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in
            if format != .newest { try data.claim(as: format) }
            if !isOurs {
                // Remove the files that only Covey uses. The lock stays held through its open descriptor.
                try FileSystem.remove(data.formatFile)
                try FileSystem.remove(data.lockFile)
            }
            try DataDirectoryBuilder.makeParents(of: data.wal)
        }
    }

    /// Deletes an unfinished directory.
    deinit {
        guard removesPart else { return }
        // The original error was already reported. Anything that cannot be deleted now is deleted by the next attempt.
        bestEffort { try FileSystem.removeTree(part) }
        if let walPart { bestEffort { try FileSystem.removeTree(walPart) } }
    }

    /// Renames the finished directory into place. The files in it must already be synced.
    func finish() throws(ToolError) {
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in
            try FileSystem.syncDirectory(data.member)
            try FileSystem.syncDirectory(part)
            if let walPart {
                try FileSystem.rename(walPart, to: walDirectory)
                try FileSystem.syncDirectory(FileSystem.parent(of: walDirectory))
            }
            if isInside {
                try FileSystem.rename(data.member, to: directory + "/member")
                removesPart = false
                try FileSystem.removeTree(part)
                try FileSystem.syncDirectory(directory)
            } else {
                try FileSystem.rename(part, to: directory)
                removesPart = false
                try FileSystem.syncDirectory(FileSystem.parent(of: directory))
            }
        }
    }

    // MARK: Leftovers of earlier attempts

    /// Removes the files of an interrupted attempt, but only if all their names are expected and the directory is not locked.
    private func removeLeftovers() throws(ToolError) {
        guard try GoFileErrors.entryExists(part) else { return }
        let names = DataDirectoryBuilder.names(part) ?? ["?"]
        let memberNames = names.contains("member") ? DataDirectoryBuilder.names(part + "/member") ?? ["?"] : []
        guard DataDirectoryBuilder.ownNames.isSuperset(of: names), DataDirectoryBuilder.ownMemberNames.isSuperset(of: memberNames) else {
            throw ToolError(
                .error, "\(quoted(part)) exists and was not left by an interrupted restore",
                advice: "Move it away, or choose another data directory.")
        }
        if memberNames.contains("lock") {
            lock = try DataDirectoryBuilder.onDirectory { () throws(DataDirectoryError) in try DirectoryLock(part + "/member/lock") }
        }
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in
            try FileSystem.removeTree(part)
            if let walPart { try FileSystem.removeTree(walPart) }
        }
        lock = nil
    }

    private static func isEmpty(_ directory: String) -> Bool {
        guard let names = names(directory) else { return false }
        return names.allSatisfy { $0 == partName }
    }

    /// The names of a directory's entries; nil if it cannot be read.
    private static func names(_ directory: String) -> [String]? {
        // The error is dropped, because callers refuse an unreadable directory whatever the reason.
        bestEffort { try FileSystem.names(in: directory) }
    }

    private static func makeParents(of path: String) throws(SystemError) {
        let parent = FileSystem.parent(of: path)
        guard parent != path, parent != ".", try !FileSystem.entryExists(parent) else { return }
        try makeParents(of: parent)
        try FileSystem.makeDirectory(parent)
    }

    private static func trimmed(_ path: String) -> String {
        var path = path
        while path.count > 1 && path.hasSuffix("/") { path.removeLast() }
        return path
    }

    static func onDisk<Result>(_ body: () throws(SystemError) -> Result) throws(ToolError) -> Result {
        do { return try body() } catch { throw ToolError(.error, "\(error)") }
    }

    static func onDirectory<Result>(_ body: () throws(DataDirectoryError) -> Result) throws(ToolError) -> Result {
        do { return try body() } catch { throw ToolError(.error, "\(error)") }
    }
}

func quoted(_ text: String) -> String { "\"\(text)\"" }
