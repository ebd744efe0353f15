// The errors that prevent a store from opening, or stop it from committing.

import CLMDB
import Glibc
import Linux

package enum StoreError: Error, Equatable, Sendable, CustomStringConvertible {
    /// A call of LMDB or of the system failed. `code` is an errno or one of LMDB's own codes.
    case failed(call: String, path: String, code: Int32)
    /// The file is not one of Covey's stores. It is not changed.
    case foreign(path: String)
    /// The file is a store, but parts of it are missing or invalid.
    case damaged(path: String, what: String)
    case newerFormat(path: String, found: String)
    /// Covey does not know the page layout of the loaded LMDB library (`LMDBVersion`). The store is not changed.
    case unsupportedLibrary(path: String, version: String)
    case exists(path: String)
    case missing(path: String)

    package var description: String {
        switch self {
        case .failed(let call, let path, let code):
            "\(call) \(path): \(StoreError.text(code)). Nothing more is committed; "
                + "check the disk and its free space, then start the member again."
        case .foreign(let path):
            "\(path) is not a Covey store; it was not modified. Check the data directory."
        case .damaged(let path, let what):
            "\(path) is damaged: \(what). The member refuses to start; replace it from a healthy one, or restore a backup."
        case .newerFormat(let path, let found): "\(path) has format \(found), which this release cannot read. Use a newer release."
        case .unsupportedLibrary(let path, let version):
            "cannot use \(path) with LMDB \(version): Covey supports only the page layout of LMDB's 0.9 releases. The store was not "
                + "modified. Install a 0.9 release of liblmdb and try again."
        case .exists(let path): "\(path) already exists. Choose an empty data directory."
        case .missing(let path): "\(path) does not exist. Check the data directory, or bootstrap the member."
        }
    }

    /// What went wrong, without the advice that applies when the store itself has stopped.
    var cause: String {
        switch self {
        case .failed(let call, let path, let code): "\(call) \(path): \(StoreError.text(code))"
        case .damaged(let path, let what): "\(path) is damaged: \(what)"
        default: description
        }
    }

    /// True if LMDB has found corrupt pages.
    package var isDamage: Bool {
        switch self {
        case .damaged: true
        case .failed(_, _, let code): [MDB_CORRUPTED, MDB_PAGE_NOTFOUND, MDB_CURSOR_FULL, MDB_PANIC].contains(code)
        default: false
        }
    }

    private static func text(_ code: Int32) -> String {
        guard let text = unsafe mdb_strerror(code) else { return "error \(code)" }
        return unsafe String(cString: text)
    }
}

/// Throws unless LMDB's return code is success.
func check(_ code: Int32, _ call: String, _ path: String) throws(StoreError) {
    if code != MDB_SUCCESS { throw .failed(call: call, path: path, code: code) }
}

extension StoreError {
    init(_ error: SystemError) { self = .failed(call: error.call, path: error.subject, code: error.code) }
}

/// Runs file operations, and reports their failure as a `StoreError`.
func onFiles<Value>(_ body: () throws(SystemError) -> Value) throws(StoreError) -> Value {
    do { return try body() } catch { throw StoreError(error) }
}
