// Verifies a whole store that is not open, and classifies the damage by its remedy: single revisions can be fetched from another member,
// and anything else needs a whole new store. It never crashes on damage; see `LMDBPageReader`.

import Formats
import MVCC
import Primitives
import Zstandard

/// A run of consecutive damaged revision records, and the intact keys on either side of it.
package struct DamagedRevisions: Sendable, Equatable {
    /// The last intact key before the damage; nil at the start of the table.
    package var after: Bytes?
    /// The first intact key after the damage; nil at the end of the table.
    package var before: Bytes?
    package var keys: [Bytes]
}

package struct StoreDamageReport: Sendable, Equatable {
    package var records = 0
    package var revisions: [DamagedRevisions] = []
    /// Damage that can only be repaired by replacing the whole store.
    package var otherDamage: String?
    /// The decoding error of the first damaged revision that cannot be decoded; nil if all can.
    var undecodable: String?
    /// The intact records of the `members` table.
    package var members: [Bytes] = []
    /// Whether the records have checksums. If not, only the file's page structure was verified.
    package var hasChecksums = true

    package var isGood: Bool { revisions.isEmpty && otherDamage == nil }

    /// Why `covey util accept-damage` cannot make this store usable; nil if it can.
    package var unacceptable: String? { otherDamage ?? undecodable }

    /// What is wrong, in one line.
    package var summary: String {
        if let otherDamage { return otherDamage }
        let count = revisions.reduce(0) { $0 + $1.keys.count }
        let names = revisions.lazy.flatMap(\.keys).prefix(5).map { key in
            RevisionKey.decode(key.rawSpan).map { "\($0.revision)" } ?? Hexadecimal.encode(key)
        }
        return "\(count == 1 ? "revision" : "\(count) revisions:") \(names.joined(separator: ", "))\(count > 5 ? ", ..." : "")"
    }
}

package enum StoreVerifier {
    /// With more damaged ranges than this, fetching a whole store is quicker and safer.
    private static let damagedRangesMax = 1000

    /// Verifies the store in `directory`. `alive` is called periodically to signal progress, because a large store takes a while.
    package static func run(_ directory: String, alive: () -> Void = {}) -> StoreDamageReport {
        var findings = StoreDamageReport()
        do throws(StoreError) {
            let pages = try LMDBPageReader(directory + "/" + LMDBEnvironment.dataFile, bypassingCache: false)
            do throws(PageDamage) { try examine(pages, &findings, alive) } catch { findings.otherDamage = "\(error)" }
        } catch { findings.otherDamage = "\(error)" }
        return findings
    }

    private static func examine(_ pages: LMDBPageReader, _ findings: inout StoreDamageReport, _ alive: () -> Void) throws(PageDamage) {
        let mark = try pages.newestCompleteMetaPage()
        var taken = PageSet(mark.lastPage + 1)
        try markFree(pages, mark, &taken)
        findings.hasChecksums = try hasChecksums(pages, mark)
        let used = PageSetBox(taken)
        pages.visit = { used.set.add($0, $1) }
        let tables = try pages.tables(mark)
        for table in StoreTable.allCases {
            // Continue after an error, because the other tables may be intact.
            do throws(PageDamage) {
                guard let tree = tables[table.bucketName] else { throw PageDamage(page: 0, what: "has no table \(table.bucketName)") }
                try examine(table, tree, pages, &findings, alive)
            } catch { findings.otherDamage = findings.otherDamage ?? "\(error)" }
        }
    }

    private static func decodingFailure(_ key: RawSpan, _ stored: RawSpan) -> String? {
        var check = RevisionRecordValidator()
        let record = stored.extracting(first: max(0, stored.byteCount - RecordChecksum.byteCount))
        let value = CompressedRecord.expand(record, with: ZstandardFrameDecompressor()) ?? CompressedRecord.salvage(record)
        do throws(StoreLoadError) { _ = try check.decode(key, value.rawSpan) } catch { return error.cause }
        return nil
    }

    /// Boxes a `PageSet` for an escaping closure.
    private final class PageSetBox {
        var set: PageSet
        init(_ set: PageSet) { self.set = set }
    }

    private static func hasChecksums(_ pages: LMDBPageReader, _ mark: LMDBPageReader.MetaPage) throws(PageDamage) -> Bool {
        var format: Bytes?
        try pages.walk(mark.tables) { key, value, _ in
            if Bytes(key) == LMDBEnvironment.formatKey { format = Bytes(value) }
            return true
        }
        guard let format, let number = Int(String(decoding: format, as: UTF8.self)).flatMap(DataFormat.init) else {
            throw PageDamage(page: 0, what: "has no valid store format record")
        }
        return number >= .checksums
    }

    /// Adds the free pages to `taken`, so that a page that is both free and in use is detected. The next commit would overwrite it.
    private static func markFree(_ pages: LMDBPageReader, _ mark: LMDBPageReader.MetaPage, _ taken: inout PageSet) throws(PageDamage) {
        for page in try pages.freePages(mark) {
            guard page > 1, taken.add(page, 1) else { throw PageDamage(page: page, what: "appears twice in the list of free pages") }
        }
    }

    private static func examine(
        _ table: StoreTable, _ tree: LMDBPageReader.TreeRoot, _ pages: LMDBPageReader, _ findings: inout StoreDamageReport,
        _ alive: () -> Void
    ) throws(PageDamage) {
        // The last intact key. Its buffer is reused for each record.
        var last: Bytes = []
        var open: DamagedRevisions?
        var wrong: Bytes?
        var found = findings
        try pages.walk(tree) { key, stored, _ in
            found.records += 1
            if found.records % 100_000 == 0 { alive() }
            guard !found.hasChecksums || RecordChecksum.verified(table, key, stored) != nil else {
                if table != .key || found.revisions.count >= damagedRangesMax {
                    wrong = Bytes(key)
                    return false
                }
                open = open ?? DamagedRevisions(after: last.isEmpty ? nil : last, before: nil, keys: [])
                open?.keys.append(Bytes(key))
                if found.undecodable == nil { found.undecodable = decodingFailure(key, stored) }
                return true
            }
            if table == .members {
                found.members.append(
                    Bytes(stored.extracting(first: stored.byteCount - (found.hasChecksums ? RecordChecksum.byteCount : 0))))
            }
            if table == .key {
                last.removeAll(keepingCapacity: true)
                last.append(key)
                if var closed = open {
                    closed.before = last
                    found.revisions.append(closed)
                    open = nil
                }
            }
            return true
        }
        if let open { found.revisions.append(open) }
        findings = found
        guard let wrong else { return }
        findings.otherDamage =
            findings.otherDamage
            ?? (table == .key
                ? "more than \(damagedRangesMax) damaged ranges in the key table"
                : "record \(Hexadecimal.encode(wrong)) of table \(table.bucketName) does not match its checksum")
    }
}

/// A set of page numbers.
struct PageSet {
    private var words: [UInt64]
    private let count: Int

    init(_ count: Int) {
        self.count = count
        words = [UInt64](repeating: 0, count: count / 64 + 1)
    }

    /// Returns false if one of the pages is already in the set, or is out of range.
    mutating func add(_ page: Int, _ length: Int) -> Bool {
        guard page >= 0, length > 0, length <= count, page <= count - length else { return false }
        for number in page..<page + length {
            let bit: UInt64 = 1 << UInt64(number % 64)
            guard words[number / 64] & bit == 0 else { return false }
            words[number / 64] |= bit
        }
        return true
    }
}
