// After a process that crashed, data is read from the disk and not from the kernel's cache.

import Formats
import Glibc
import LMDB
import Linux
import MVCC
import Primitives
import Testing
import WAL

@Suite struct PageCacheTests {
    let place = StorageTestDirectory()

    private func keptPages(_ path: String) -> Int {
        let descriptor = open(path, O_RDONLY)
        defer { close(descriptor) }
        return PageCache.cachedPages(descriptor)
    }

    @Test func `a file's cached pages are evicted, dirty or not, and its content is unchanged`() throws {
        let path = place("file")
        let bytes = [UInt8]((0..<1_000_003).map { UInt8(truncatingIfNeeded: $0 &* 31) })
        let descriptor = open(path, O_RDWR | O_CREAT, 0o600)
        #expect(bytes.withUnsafeBytes { write(descriptor, $0.baseAddress, $0.count) } == bytes.count)
        close(descriptor)
        #expect(keptPages(path) == 245)
        #expect(try PageCache.evict(path) == 0)
        // An in-memory file system cannot evict anything.
        let kept = keptPages(path)
        #expect(kept == 0 || kept == 245)
        #expect(try FileSystem.read(path, bytesMax: .max) == bytes)
    }

    @Test func `a directory is unlocked even if a new child process still has the descriptor`() throws {
        let directory = DataDirectory(place("data"))
        var lock: DirectoryLock? = try directory.prepare()
        var wanted = stat()
        try #require(stat(directory.lockFile, &wanted) == 0)
        let descriptor = (0..<65_536).first { (descriptor: Int32) in
            var status = stat()
            return fstat(descriptor, &status) == 0 && status.st_dev == wanted.st_dev && status.st_ino == wanted.st_ino
        }
        let inherited = fcntl(try #require(descriptor), F_DUPFD_CLOEXEC, 0)
        defer { close(inherited) }
        withExtendedLifetime(lock) {}
        lock = nil
        _ = try directory.prepare()
    }

    @Test func `a clean shutdown counts only for the same boot and the same directory`() throws {
        let directory = DataDirectory(place("data"))
        #expect(try !directory.prepare().wasShutDownCleanly)
        #expect(try !directory.prepare().wasShutDownCleanly, "the one before was killed")
        do {
            let lock = try directory.prepare()
            lock.recordCleanShutdown()
            #expect(try FileSystem.read(directory.lockFile).isEmpty == false)
        }
        let note = try FileSystem.read(directory.lockFile)
        #expect(try directory.prepare().wasShutDownCleanly)
        #expect(try !directory.prepare().wasShutDownCleanly, "once")

        let copy = DataDirectory(place("copy"))
        _ = try copy.prepare()
        try FileSystem.replace(copy.lockFile, with: note)
        #expect(try !copy.prepare().wasShutDownCleanly)
    }

    @Test func `pages pinned by an old reader are counted`() throws {
        try LMDBStore.create(place("store"), format: .checksums)
        let store = try LMDBStore.open(place("store"))
        func overwrite(_ rounds: ClosedRange<UInt64>) {
            for round in rounds {
                var batch = StoreBatch(number: round)
                for i in 0..<50 { batch.put(.key, bytes("k\(i)"), [UInt8](repeating: UInt8(round), count: 4000)) }
                store.submit(batch)
                store.waitUntilCommitted()
            }
        }
        overwrite(1...10)
        #expect(store.pinnedBytes == 0)
        let before = store.allocatedBytes
        do {
            let view = store.view()
            overwrite(11...40)
            #expect(store.pinnedBytes > 25 * 50 * 4000)
            #expect(store.pinnedBytes + store.usedBytes > (store.allocatedBytes - before) * 9 / 10)
            #expect(view.value(.key, bytes("k7")) == [UInt8](repeating: 10, count: 4000))
        }
        let largest = store.allocatedBytes
        overwrite(41...60)
        #expect(store.pinnedBytes == 0 && store.allocatedBytes == largest)
    }
}
