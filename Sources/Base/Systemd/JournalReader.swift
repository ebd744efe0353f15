// Reads the last messages of a unit from this host's journal.

import CSystemd
import Glibc
import Linux

package enum JournalReader {
    /// How many of the most recent entries are searched.
    private static let entriesMax = 40
    private static let bytesMax = 400
    private static let error = 3
    private static let warning = 4
    /// systemd's own message that it could not set up a process.
    private static let spawnFailed = "MESSAGE_ID=641257651c1b4ec9a8624d7a40a9e1e7"

    /// The unit's last error, or its last message if there was no error. Empty without a journal, and for a unit that has logged
    /// nothing.
    package static func lastMessage(of unit: String) -> String {
        var opened: OpaquePointer?
        guard unsafe sd_journal_open(&opened, Int32(SD_JOURNAL_LOCAL_ONLY)) >= 0, let journal = unsafe opened else { return "" }
        defer { unsafe sd_journal_close(journal) }
        // A process that systemd could not set up may end before the journal has found out its unit.
        guard unsafe sd_journal_add_match(journal, "_SYSTEMD_UNIT=\(unit)", 0) >= 0, unsafe sd_journal_add_disjunction(journal) >= 0,
            unsafe sd_journal_add_match(journal, "UNIT=\(unit)", 0) >= 0,
            unsafe sd_journal_add_match(journal, spawnFailed, 0) >= 0, unsafe sd_journal_seek_tail(journal) >= 0
        else { return "" }
        var last = ""
        for _ in 0..<entriesMax where unsafe sd_journal_previous(journal) > 0 {
            let text = unsafe field(journal, "MESSAGE")
            let priority = Int(unsafe field(journal, "PRIORITY"))
            if let priority, priority <= error, !text.isEmpty { return text }
            // A backtrace is the only warning on standard error, and the message before it says more.
            let isBacktrace = unsafe priority == warning && field(journal, "_TRANSPORT") == "stdout"
            if last.isEmpty, !isBacktrace { last = text }
        }
        return last
    }

    /// Visits the messages of entries that match all `NAME=value` pairs, newest first, until the closure returns false or `messagesMax` is
    /// reached.
    package static func forEachNewestFirst(_ matches: [String], _ goOn: (String) -> Bool) {
        var opened: OpaquePointer?
        guard unsafe sd_journal_open(&opened, Int32(SD_JOURNAL_LOCAL_ONLY)) >= 0, let journal = unsafe opened else { return }
        defer { unsafe sd_journal_close(journal) }
        for match in matches where unsafe sd_journal_add_match(journal, match, 0) < 0 { return }
        guard unsafe sd_journal_seek_tail(journal) >= 0 else { return }
        for _ in 0..<messagesMax where unsafe sd_journal_previous(journal) > 0 {
            if !goOn(unsafe field(journal, "MESSAGE", bytesMax: .max)) { return }
        }
    }

    /// The entries with a `NAME=value` pair, newest first. Times are in microseconds since 1970, and absent fields are left out.
    package static func newestEntries(_ match: String, fields names: [String], count: Int) throws(SystemError)
        -> [(time: UInt64, fields: [String: String])]
    {
        func check(_ result: Int32) throws(SystemError) { if result < 0 { throw SystemError("read", "the journal", code: -result) } }
        var journal: OpaquePointer?
        try check(unsafe sd_journal_open(&journal, Int32(SD_JOURNAL_LOCAL_ONLY)))
        guard let journal = unsafe journal else { return [] }
        defer { unsafe sd_journal_close(journal) }
        try check(unsafe sd_journal_add_match(journal, match, 0))
        try check(unsafe sd_journal_seek_tail(journal))
        var entries: [(time: UInt64, fields: [String: String])] = []
        while entries.count < count, unsafe sd_journal_previous(journal) > 0 {
            var time: UInt64 = 0
            try check(unsafe sd_journal_get_realtime_usec(journal, &time))
            let values = names.map { ($0, unsafe field(journal, $0, bytesMax: 2_000)) }
            entries.append((time, Dictionary(uniqueKeysWithValues: values.filter { !$0.1.isEmpty })))
        }
        return entries
    }

    /// The maximum number of entries to visit, which bounds a search to a few seconds.
    private static let messagesMax = 1_000_000

    /// Returns an empty string if the entry lacks the field.
    private static func field(_ journal: OpaquePointer, _ name: String, bytesMax: Int = bytesMax) -> String {
        var data: UnsafeRawPointer?
        var length = 0
        guard unsafe sd_journal_get_data(journal, name, &data, &length) >= 0, let data = unsafe data else { return "" }
        let bytes = unsafe UnsafeRawBufferPointer(start: data, count: length)
        return unsafe String(decoding: bytes.dropFirst(name.utf8.count + 1).prefix(bytesMax), as: UTF8.self)
    }
}
