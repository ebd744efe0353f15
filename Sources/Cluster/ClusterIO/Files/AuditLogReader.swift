// Reads audit logs from a directory, on a host or copied from one. The agent's `AuditLog` writes them, and `AuditChain` checks them.

import Crypto
import Glibc
import Linux
import Planner

package enum AuditLogReader {
    /// The maximum size of one response.
    package static let bytesMax = 1 << 20

    package static func segments(_ directory: String) throws(SystemError) -> [UInt64] {
        try FileSystem.namesIfExists(in: directory).compactMap { AuditChain.segment($0) }.sorted()
    }

    package static func read(_ directory: String, _ segment: UInt64) throws(PKIError) -> [UInt8] {
        try PKIFileSystem.read("\(directory)/\(AuditChain.name(segment))")
    }

    /// The last records as they are on the disk, oldest first.
    package static func last(_ directory: String, _ count: Int) throws(PKIError) -> [UInt8] {
        var lines: [ArraySlice<UInt8>] = []
        let segments = try PKIFileSystem.perform { () throws(SystemError) in try AuditLogReader.segments(directory) }
        for segment in segments.reversed() where lines.count < count {
            lines = try AuditLogReader.read(directory, segment).split(separator: 0x0a) + lines
        }
        var bytes: [UInt8] = []
        for line in lines.suffix(count).reversed() {
            if bytes.count + line.count > AuditLogReader.bytesMax { break }
            bytes = Array(line) + [0x0a] + bytes
        }
        return bytes
    }

    /// Verifies a directory of log files, either the original or a copy. `owner` is nil if it is unknown.
    package static func check(
        _ directory: String, of owner: AuditChain.LogOwner? = nil, _ anchor: AuditChain.Anchor?
    ) throws(PKIError) -> AuditChain {
        var chain = AuditChain(of: owner, anchor: anchor)
        let segments = try PKIFileSystem.perform { () throws(SystemError) in try AuditLogReader.segments(directory) }
        for segment in segments {
            chain.append(segment: segment, try AuditLogReader.read(directory, segment), isLast: segment == segments.last)
        }
        chain.end()
        return chain
    }
}
