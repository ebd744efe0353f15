// Detects a file system that has become read-only, as ext4 does after an I/O error. A test write could block on such a disk.

import Linux

enum ReadOnlyDiskCheck: HostHealthCheck {
    /// Since Linux 6.15, ext4 shows `emergency_ro`, and statvfs still calls it writable.
    private static let readOnlyOptions: Set<Substring> = ["ro", "emergency_ro"]

    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        guard let table = try machine.disk.readIfExists(machine.paths.root + "/proc/self/mountinfo") else { return nil }
        let devices = readOnlyDevices(in: String(decoding: table, as: UTF8.self))
        for directory in [member.data, member.log, machine.paths.records, machine.paths.configuration] {
            guard let device = try machine.disk.statusIfExists(directory)?.device, devices.contains(name(of: device)) else { continue }
            return HealthFinding(
                problem: .readOnlyDisk,
                evidence: "the file system of \(machine.displayPath(directory)) is read-only; check the disk, and mount it again")
        }
        return nil
    }

    /// The last field has the options of the file system itself. Those of the mount would also show the agent's sandbox.
    private static func readOnlyDevices(in table: String) -> Set<String> {
        let mounts = table.split(separator: "\n").map { $0.split(separator: " ") }.filter { $0.count > 3 }
        return Set(mounts.filter { !readOnlyOptions.isDisjoint(with: $0[$0.count - 1].split(separator: ",")) }.map { String($0[2]) })
    }

    /// `MAJOR:MINOR`, as the kernel packs them into 32 bits.
    static func name(of device: Int64) -> String { "\(device >> 8 & 0xfff):\(device & 0xff | device >> 12 & 0xfff00)" }
}
