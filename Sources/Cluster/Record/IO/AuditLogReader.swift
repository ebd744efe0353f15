// Reads audit logs from a directory, on a host or copied from one. The agent's `AuditLog` writes them, and `AuditChain` checks them.

import Glibc
import Linux
import Rules

package struct AuditLogReader: Sendable {
    /// The maximum size of one response.
    package static let bytesMax = 1 << 20

    private let directory: String
    private let disk: any Disk

    package init(_ directory: String, on disk: any Disk = LinuxDisk()) { (self.directory, self.disk) = (directory, disk) }

    package func segments() throws(SystemError) -> [UInt64] {
        try disk.namesIfExists(in: directory).compactMap { AuditChain.segment($0) }.sorted()
    }

    package func read(_ segment: UInt64) throws(SystemError) -> [UInt8] {
        try disk.read("\(directory)/\(AuditChain.name(segment))")
    }

    /// The last records as they are on the disk, oldest first.
    package func last(_ count: Int) throws(SystemError) -> [UInt8] {
        var lines: [ArraySlice<UInt8>] = []
        let segments = try segments()
        for segment in segments.reversed() where lines.count < count {
            lines = try read(segment).split(separator: 0x0a) + lines
        }
        var bytes: [UInt8] = []
        for line in lines.suffix(count).reversed() {
            if bytes.count + line.count > AuditLogReader.bytesMax { break }
            bytes = Array(line) + [0x0a] + bytes
        }
        return bytes
    }

    /// Verifies a directory of log files, either the original or a copy. `owner` is nil if it is unknown.
    package func check(
        of owner: AuditChain.LogOwner? = nil, _ anchor: AuditChain.Anchor?
    ) throws(SystemError) -> AuditChain {
        var chain = AuditChain(of: owner, anchor: anchor)
        let segments = try segments()
        for segment in segments {
            chain.append(segment: segment, try read(segment), isLast: segment == segments.last)
        }
        chain.end()
        return chain
    }
}
