// Detects a full disk. The member stops when its log cannot begin its next file.

import Linux

enum DiskSpaceCheck: HostHealthCheck {
    /// A small disk has less to spare.
    private static let freeBytesMin: UInt64 = 64 << 20
    private static let smallDiskShare: UInt64 = 20

    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        // One finding is enough, because the directories are usually on the same disk.
        let (state, configuration) = (machine.paths.records, machine.paths.configuration)
        for directory in [member.data, member.log, state, configuration] {
            // `MissingDataCheck` reports a missing directory.
            guard let volume = try FileSystem.ifExists({ () throws(SystemError) in try machine.disk.volume(of: directory) }) else {
                continue
            }
            let (free, size) = (volume.freeBytes, volume.sizeBytes)
            let isFull = free < min(freeBytesMin, size / smallDiskShare)
            guard isFull || volume.lacksInodes else { continue }
            let left = isFull ? "\(free >> 20) MiB free in" : "\(volume.freeInodes ?? 0) inodes (see df -i) free in"
            let effect = [state, configuration].contains(directory) ? "operations and renewals will fail" : "the member will stop"
            return HealthFinding(
                problem: .disk,
                evidence: "only \(left) \(machine.displayPath(directory)): \(effect) when it runs out of space")
        }
        return nil
    }
}
