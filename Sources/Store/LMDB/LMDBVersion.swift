// The versions of LMDB whose page layout Covey knows.
//
// `BatchedRecordLookup`, `LeafPrefetcher`, `PageLayoutCheck`, `LMDBPageReader` and the free-list reader parse LMDB's pages directly. That
// layout is not part of LMDB's API, and the library is linked dynamically, so two checks protect them:
//
//     the library   `LMDBEnvironment` refuses to create or open a store with a library that is not `isSupported`
//     the file      `LMDBPageReader` refuses a meta page whose data format is not `dataFormat`; opening a store reads both meta pages
//
// Before accepting another version, compare its MDB_page, MDB_node, MDB_db and MDB_meta with the description in `LMDBPageReader`.

import CLMDB

struct LMDBVersion: Equatable, Sendable, CustomStringConvertible {
    /// MDB_DATA_VERSION, which LMDB records in each meta page and increments when its file format changes.
    static let dataFormat: UInt32 = 1

    /// The version of the library that this process has loaded, which may differ from the headers that Covey was built with.
    static let loaded: LMDBVersion = {
        var (major, minor, patch): (Int32, Int32, Int32) = (0, 0, 0)
        // Safe: `mdb_version` only writes one integer through each pointer.
        _ = unsafe mdb_version(&major, &minor, &patch)
        return LMDBVersion(major: major, minor: minor, patch: patch)
    }()

    var major: Int32
    var minor: Int32
    var patch: Int32

    /// True for the releases of 0.9. LMDB's development branches, whose layout may differ, report 0.9.70 and higher.
    var isSupported: Bool { major == 0 && minor == 9 && patch < 70 }

    var description: String { "\(major).\(minor).\(patch)" }
}
