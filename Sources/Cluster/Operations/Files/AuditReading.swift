// Reads audit logs from a folder, on a host or copied from one. The agent's `AuditLog` writes them, and `AuditChain` checks them.

import Crypto
import Glibc
import Planner

package enum AuditReading {
    /// The most bytes in one answer.
    package static let bytesMax = 1 << 20

    package static func segments(_ folder: String) -> [UInt64] {
        guard let handle = unsafe opendir(folder) else { return [] }
        defer { unsafe closedir(handle) }
        var found: [UInt64] = []
        while let entry = unsafe readdir(handle) {
            let name = unsafe withUnsafeBytes(of: &entry.pointee.d_name) {
                unsafe String(decoding: $0.prefix { $0 != 0 }, as: UTF8.self)
            }
            if let segment = AuditChain.segment(name) { found.append(segment) }
        }
        return found.sorted()
    }

    package static func read(_ folder: String, _ segment: UInt64) throws(PKIError) -> [UInt8] {
        try PKIFile.read("\(folder)/\(AuditChain.name(segment))")
    }

    /// The last records as they are on the disk, oldest first.
    package static func last(_ folder: String, _ count: Int) throws(PKIError) -> [UInt8] {
        var lines: [ArraySlice<UInt8>] = []
        for segment in AuditReading.segments(folder).reversed() where lines.count < count {
            lines = try AuditReading.read(folder, segment).split(separator: 0x0a) + lines
        }
        var bytes: [UInt8] = []
        for line in lines.suffix(count).reversed() {
            if bytes.count + line.count > AuditReading.bytesMax { break }
            bytes = Array(line) + [0x0a] + bytes
        }
        return bytes
    }

    /// Checks a folder of log files, either the original or a copy. `owner`: nil when nobody knows whose it is.
    package static func check(
        _ folder: String, of owner: AuditChain.Owner? = nil, _ anchor: AuditChain.Anchor?
    ) throws(PKIError) -> AuditChain {
        var chain = AuditChain(of: owner, anchor: anchor)
        let segments = AuditReading.segments(folder)
        for segment in segments {
            chain.take(segment: segment, try AuditReading.read(folder, segment), isLast: segment == segments.last)
        }
        chain.end()
        return chain
    }
}
