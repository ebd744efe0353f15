// Notices a full disk. The member stops when its log cannot begin its next file.

import Glibc
import Linux

enum DiskSpaceCheck: HostHealthCheck {
    /// A small disk has less to spare.
    private static let freeBytesMin: UInt64 = 64 << 20
    private static let smallDiskShare: UInt64 = 20

    static func evaluate(_ member: HealthCheckContext, _ host: HostState) throws(SystemError) -> HealthFinding? {
        // One finding is enough, because both folders are usually on the same disk.
        for directory in Set([member.data, member.log]).sorted() {
            // `MissingDataCheck` reports a missing directory.
            guard let volume = try FileSystem.ifExists({ () throws(SystemError) in try FileSystem.volume(of: directory) }) else { continue }
            let (free, size) = (volume.freeBytes, volume.sizeBytes)
            guard free < min(freeBytesMin, size / smallDiskShare) else { continue }
            return HealthFinding(
                problem: .disk,
                evidence: "only \(free >> 20) MiB free in \(host.displayPath(directory)): the member will stop when it runs out of space",
                remedy: "free up disk space on \(host.host.name)")
        }
        return nil
    }
}
