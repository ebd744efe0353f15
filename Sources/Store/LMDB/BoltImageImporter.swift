// Builds a store from a bbolt image, the format of etcd's snapshots and database files. Memory use is bounded: pages are read as
// they are visited, and pairs go straight into the bulk load.

import Formats
import Glibc
import Linux
import MVCC
import Primitives

package enum BoltImageImportError: Error, CustomStringConvertible, Sendable {
    case damage(path: String, BoltDamage)
    case store(StoreError)
    case file(call: String, path: String, code: Int32)
    case missing(path: String, bucket: String)

    package var description: String {
        switch self {
        case .damage(let path, let damage): "\(path): \(damage)"
        case .store(let error): "\(error)"
        case .file(let call, let path, let code): "\(call) \(path): \(unsafe String(cString: strerror(code)))"
        case .missing(let path, let bucket): "\(path) has no bucket \"\(bucket)\": it is not an etcd database"
        }
    }
}

package enum BoltImageImporter {
    /// Builds a store in `directory` from the bbolt file at `path`, after removing the files of an interrupted load. `check` validates each
    /// record and returns a problem or nil; `adding` may add or replace records afterwards.
    package static func load(
        _ path: String, into directory: String, format: DataFormat = .newest, leavingOut tables: Set<StoreTable> = [],
        check: (StoreTable, _ key: RawSpan, _ value: RawSpan) -> String? = { _, _, _ in nil },
        adding: (StoreBulkLoader) throws(StoreError) -> Void = { _ in }
    ) throws(BoltImageImportError) {
        try withImage(path) { image in
            StoreBulkLoader.remove(directory)
            let load = try StoreBulkLoader(directory, format: format)
            for table in StoreTable.allCases where !tables.contains(table) {
                guard let bucket = try bucket(table, image, path) else { continue }
                var failure: StoreError?
                try image.forEach(bucket) { key, value throws(BoltDamage) in
                    guard failure == nil else { return }
                    if let wrong = check(table, key, value) { throw BoltDamage(wrong) }
                    do throws(StoreError) { try load.put(table, key, value, append: table == .key) } catch { failure = error }
                }
                if let failure { throw failure }
            }
            try adding(load)
            try load.finish()
        }
    }

    /// Reads the image as `load` does, and writes nothing.
    package static func verify(_ path: String, check: (StoreTable, _ key: RawSpan, _ value: RawSpan) -> String?)
        throws(BoltImageImportError)
    {
        try withImage(path) { image in
            for table in StoreTable.allCases {
                guard let bucket = try bucket(table, image, path) else { continue }
                try image.forEach(bucket) { key, value throws(BoltDamage) in
                    if let wrong = check(table, key, value) { throw BoltDamage(wrong) }
                }
            }
        }
    }

    private static func bucket(_ table: StoreTable, _ image: BoltImage, _ path: String) throws -> BoltBucket? {
        let bucket = try image.bucket(table.bucketName)
        if bucket == nil, table == .key || table == .meta { throw BoltImageImportError.missing(path: path, bucket: table.bucketName) }
        return bucket
    }

    private static func withImage(_ path: String, _ body: (BoltImage) throws -> Void) throws(BoltImageImportError) {
        let descriptor: Int32
        do throws(SystemError) { descriptor = try FileSystem.openDescriptor(path, O_RDONLY) } catch {
            throw .file(call: error.call, path: path, code: error.code)
        }
        defer { close(descriptor) }
        var status = stat()
        guard unsafe fstat(descriptor, &status) == 0 else { throw .file(call: "stat", path: path, code: errno) }
        do {
            let image = try BoltImage(fileBytes: Int(status.st_size)) { offset, count throws(BoltDamage) in
                try read(descriptor, offset, count)
            }
            try body(image)
        } catch let error as BoltDamage {
            throw .damage(path: path, error)
        } catch let error as StoreError {
            throw .store(error)
        } catch let error as BoltImageImportError {
            throw error
        } catch {
            unreachable("\(error)")
        }
    }

    private static func read(_ descriptor: Int32, _ offset: Int, _ count: Int) throws(BoltDamage) -> Bytes {
        var bytes = Bytes(repeating: 0, count: count)
        var done = 0
        while done < count {
            let got = unsafe bytes.withUnsafeMutableBytes { buffer in
                unsafe pread(descriptor, buffer.baseAddress! + done, count - done, off_t(offset + done))
            }
            if got < 0 && errno == EINTR { continue }
            guard got > 0 else { throw BoltDamage("the file ends, or cannot be read, at byte \(offset + done)") }
            done += got
        }
        return bytes
    }

}
