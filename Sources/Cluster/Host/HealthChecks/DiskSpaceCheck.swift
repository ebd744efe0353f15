// Notices a full disk. The member stops when its log cannot begin its next file.

import Glibc

enum DiskSpaceCheck: HostHealthCheck {
    /// A small disk has less to spare.
    private static let freeBytesMin: UInt64 = 64 << 20
    private static let smallDiskShare: UInt64 = 20

    static func evaluate(_ member: HealthCheckContext, _ host: HostState) -> HealthFinding? {
        // One finding is enough, because both folders are usually on the same disk.
        for directory in Set([member.data, member.log]).sorted() {
            var status = statvfs()
            guard unsafe statvfs(directory, &status) == 0 else { continue }
            let (free, size) = (UInt64(status.f_bavail) * UInt64(status.f_frsize), UInt64(status.f_blocks) * UInt64(status.f_frsize))
            guard free < min(freeBytesMin, size / smallDiskShare) else { continue }
            return HealthFinding(
                trouble: .disk,
                evidence: "only \(free >> 20) MiB free in \(host.displayPath(directory)): the member will stop when it runs out of space",
                remedy: "free up disk space on \(host.host.name)")
        }
        return nil
    }
}
