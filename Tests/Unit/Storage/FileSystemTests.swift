import Glibc
import Linux
import Testing
import WAL

@Suite struct FileSystemTests {
    private let place = StorageTestDirectory()

    @Test func `write replaces a file with the exact mode and leaves no temporary file`() throws {
        try FileSystem.write([1], to: place("file"), mode: 0o600)
        try FileSystem.write([2, 3], to: place("file"), mode: 0o666)
        let contents = try FileSystem.readWithMode(place("file"))
        #expect(contents.bytes == [2, 3])
        #expect(contents.mode & 0o777 == 0o666)
        #expect(try FileSystem.names(in: place.path) == ["file"])
    }

    @Test func `a failed replacement removes its temporary file`() throws {
        try FileSystem.makeDirectories(place("directory/child"))
        #expect(throws: SystemError("rename", place("directory"), code: EISDIR)) {
            try FileSystem.write([1], to: place("directory"), mode: 0o600)
        }
        #expect(throws: SystemError.self) { try FileSystem.replace(place("directory"), with: [1]) }
        #expect(throws: SystemError.self) { try FileSystem.copy("/dev/null", to: place("directory")) }
        #expect(try FileSystem.names(in: place.path) == ["directory"])
    }

    @Test func `read enforces its limit and does not rely on the file size`() throws {
        try FileSystem.writeUnsynced([1, 2, 3], to: place("file"), mode: 0o600)
        #expect(try FileSystem.read(place("file"), bytesMax: 3) == [1, 2, 3])
        #expect(throws: SystemError("read", place("file"), code: EFBIG)) { try FileSystem.read(place("file"), bytesMax: 2) }
        #expect(try FileSystem.read("/proc/self/status").count > 0)
    }

    @Test func `copy handles more than one chunk`() throws {
        let contents = [UInt8](repeating: 7, count: 1 << 20) + [8, 9]
        try FileSystem.replace(place("source"), with: contents)
        try FileSystem.copy(place("source"), to: place("copy"))
        let isEqual = try FileSystem.read(place("copy")) == contents
        #expect(isEqual)
    }

    @Test func `failures of open, write and fsync are thrown`() throws {
        #expect(throws: SystemError("open", place("missing"), code: ENOENT)) { try FileSystem.syncParent(of: place("missing/file")) }
        #expect(throws: SystemError("fsync", "/dev/null", code: EINVAL)) { try FileSystem.syncFile("/dev/null") }
        #expect(throws: SystemError("write", "/dev/full", code: ENOSPC)) {
            try DiskFile(opening: "/dev/full", O_WRONLY).write([1], 0..<1, at: 0)
        }
        #expect(throws: SystemError("open", place("missing"), code: ENOENT)) { try FileSystem.names(in: place("missing")) }
        #expect(try FileSystem.namesIfExists(in: place("missing")) == [])
    }

    @Test func `removal does not follow links and accepts missing paths`() throws {
        try FileSystem.makeDirectories(place("tree/child"))
        try FileSystem.makeDirectories(place("outside/kept"))
        try #require(symlink(place("outside"), place("tree/child/link")) == 0)
        #expect(throws: SystemError.self) { try FileSystem.removeFlatDirectory(place("tree")) }
        try FileSystem.removeTree(place("tree"))
        try FileSystem.removeTree(place("tree"))
        try FileSystem.removeDurably(place("tree/file"))
        #expect(try !FileSystem.entryExists(place("tree")))
        #expect(try FileSystem.exists(place("outside/kept")))
    }

    @Test func `only entryExists sees a dangling link`() throws {
        try #require(symlink(place("missing"), place("link")) == 0)
        #expect(try FileSystem.entryExists(place("link")))
        #expect(try !FileSystem.exists(place("link")))
    }

    @Test func `only a missing path counts as absent`() throws {
        try FileSystem.write([1], to: place("file"), mode: 0o600)
        #expect(try FileSystem.readIfExists(place("file")) == [1])
        #expect(try FileSystem.readIfExists(place("missing")) == nil)
        #expect(throws: SystemError("read", place.path, code: EISDIR)) { try FileSystem.readIfExists(place.path) }
        #expect(throws: SystemError("open", place("file/child"), code: ENOTDIR)) { try FileSystem.readIfExists(place("file/child")) }
        #expect(throws: SystemError("open", place("file"), code: ENOTDIR)) { try FileSystem.namesIfExists(in: place("file")) }
        #expect(try !FileSystem.exists(place("file/child")), "nothing can exist below a regular file")
    }

    @Test func `a path that cannot be examined is neither present nor absent`() throws {
        try FileSystem.makeSymbolicLink(place("loop"), to: "loop")
        #expect(try FileSystem.linkTarget(place("loop")) == "loop")
        #expect(throws: SystemError("stat", place("loop"), code: ELOOP)) { try FileSystem.exists(place("loop")) }
        #expect(throws: SystemError.self) { try FileSystem.entryExists(place("loop/child")) }
        #expect(throws: SystemError.self) { try FileSystem.isDirectory(place("loop")) }
        #expect(throws: SystemError.self) { try FileSystem.linkTarget(place("loop/child")) }
        #expect(FileSystem.mayExist(place("loop")) && !FileSystem.isAccessible(place("loop")))
        #expect(!FileSystem.mayExist(place("missing")))
    }

    @Test func `appended bytes are read back up to the end of the file`() throws {
        for part in [[1, 2], [3]] as [[UInt8]] { try DiskFile(opening: place("file"), O_WRONLY | O_CREAT | O_APPEND).append(part) }
        let tail = try DiskFile(opening: place("file"), O_RDONLY).readAvailable(1..<10)
        #expect(tail == [2, 3])
        #expect(throws: SystemError("read", place("file"), code: EIO)) { try FileSystem.read(place("file"), 1..<10) }
    }

    @Test func `an unreadable ack watermark file is an error, a damaged one is empty`() throws {
        try FileSystem.write([1], to: place("damaged"), mode: 0o600)
        #expect(try UnsyncedNumberFile(place("damaged")).read().isEmpty)
        #expect(try UnsyncedNumberFile(place("missing")).read().isEmpty)
        #expect(throws: SystemError.self) { try UnsyncedNumberFile(place.path).read() }
    }
}
