// Covey parses LMDB's pages itself, so it must refuse a library or a file whose page layout it does not know.

import Glibc
import Linux
import TestSupport
import Testing

@testable import LMDB

@Suite struct LMDBVersionTests {
    let place = StorageTestDirectory()

    @Test func `the loaded library and other releases of 0.9 are supported`() {
        #expect(LMDBVersion.loaded.isSupported, "\(LMDBVersion.loaded)")
        #expect(LMDBVersion(major: 0, minor: 9, patch: 33).isSupported)
    }

    @Test(arguments: [[0, 9, 70], [0, 9, 90], [0, 10, 0], [1, 0, 0], [1, 9, 24]] as [[Int32]], [false, true])
    func `no store is opened or created with another library`(_ numbers: [Int32], _ creating: Bool) throws {
        let library = LMDBVersion(major: numbers[0], minor: numbers[1], patch: numbers[2])
        if creating { mkdir(place("store"), 0o700) } else { try LMDBStore.create(place("store")) }
        #expect(throws: StoreError.unsupportedLibrary(path: place("store"), version: "\(library)")) {
            _ = try LMDBEnvironment(place("store"), mapBytes: 1 << 20, creating: creating, library: library)
        }
        #expect(try FileSystem.exists(place("store/data.mdb")) == !creating)
        #expect(try !FileSystem.exists(place("store/lock.mdb")))
    }

    @Test(arguments: [0, 1])
    func `a file with another data format is neither opened nor parsed`(_ metaPage: Int) throws {
        try LMDBStore.create(place("store"))
        let file = place("store/data.mdb")
        let pageBytes = try LMDBEnvironment(place("store"), mapBytes: 1 << 20, creating: false).pageBytes
        let descriptor = open(file, O_WRONLY)
        defer { close(descriptor) }
        // The format follows the page header and the magic number.
        let format: [UInt8] = [2, 0, 0, 0]
        try #require(pwrite(descriptor, format, format.count, metaPage * pageBytes + LMDBPageReader.headBytes + 4) == format.count)

        #expect(throws: StoreError.foreign(path: file)) { try LMDBStore.open(place("store")) }
        let findings = StoreVerifier.run(place("store"))
        #expect(findings.otherDamage == "page \(metaPage) has LMDB data format 2, but only format 1 is supported")
        #expect(findings.records == 0)
    }
}
