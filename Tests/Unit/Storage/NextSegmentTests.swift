// Other processes may use up any resource at any moment. The log can still begin its next segment, because it has reserved what that needs.

import Formats
import Glibc
import Linux
import Primitives
import TestSupport
import Testing
import WAL

@Suite struct NextSegmentTests {
    /// A log with small segments, and the entries that were synced.
    final class Writer {
        let place = StorageTestDirectory()
        let log: DiskLog
        private(set) var last: LogIndex = 0

        init() throws {
            try DiskLog.create(place("wal"), identity: WALMemberIdentity(member: MemberID(1), cluster: ClusterID(2)), DiskLogTests.small)
            log = try DiskLog.open(place("wal"), from: WALSnapshotRecord(), DiskLogTests.small).log
        }

        func write() throws {
            log.append(term: 1, index: last + 1, kind: 0, data: DiskLogTests.data(last + 1, 1000))
            try log.sync()
            last += 1
        }

        func writeSegments(_ count: Int) throws {
            let wanted = log.segmentCount + count
            while log.segmentCount < wanted { try write() }
        }

        /// The preallocated files that have not become segments yet, with their sizes.
        var ahead: [Int] {
            get throws {
                try FileSystem.names(in: place("wal")).filter { $0.hasSuffix(".tmp") }.map { try FileSystem.size(place("wal/" + $0)) }
            }
        }

        /// Whether everything that was synced is recovered.
        var isWhole: Bool {
            get throws { try DiskLog.read(place("wal"), from: WALSnapshotRecord()).entries.map(\.index) == Array(1...last) }
        }
    }

    @Test func `the log switches segments without a free descriptor`() async {
        await #expect(processExitsWith: .success) {
            let writer = try Writer()
            var limit = rlimit()
            getrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
            let usual = limit.rlim_cur
            limit.rlim_cur = 200
            setrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
            while dup(0) >= 0 {}
            let isFull = errno == EMFILE
            try writer.writeSegments(5)
            limit.rlim_cur = usual
            setrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &limit)
            guard isFull, try writer.isWhole else { exit(1) }
        }
    }

    @Test func `a disk that fills up after half a segment stops the log one segment later`() async {
        await #expect(processExitsWith: .success) {
            let writer = try Writer()
            while writer.log.writtenBytes <= DiskLogTests.small.segmentBytes / 2 { try writer.write() }
            guard writer.log.segmentCount == 1, try eventually({ try writer.ahead == [DiskLogTests.small.segmentBytes] }) else { exit(1) }
            try Failpoint.arm("log.spare=error:ENOSPC@1+")
            try writer.writeSegments(1)
            do {
                try writer.writeSegments(1)
                exit(2)
            } catch LogError.disk(let error) where error.code == ENOSPC {}
            guard try writer.isWhole else { exit(3) }
        }
    }

    @Test func `a segment preallocated by an earlier process is not used`() throws {
        let writer = try Writer()
        try write([1, 2, 3], writer.place("wal/0.tmp"))
        try write([4, 5, 6], writer.place("wal/cut.tmp"))
        let again = try DiskLog.open(writer.place("wal"), from: WALSnapshotRecord(), DiskLogTests.small).log
        #expect(try writer.ahead == [0])
        withExtendedLifetime(again) {}
    }
}
