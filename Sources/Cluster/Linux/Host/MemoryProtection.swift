// The kernel protects a unit's memory only up to the protection of its slice, so that gets the sum of the members' `MemoryMin=`.

import IO
import Linux

package enum MemoryProtection {
    private static let units = "/etc/systemd/system"
    package static let path = units + "/covey.slice.d/50-members.conf"
    private static let key = "MemoryMin="

    /// The agents of all clusters on a host write the same file.
    package static func update(_ machine: Machine) throws {
        var sum: UInt64 = 0
        for name in try machine.disk.names(in: units) where name.hasPrefix("covey-server@") && name.hasSuffix(".service.d") {
            let lines = try machine.disk.textOrEmpty("\(units)/\(name)/50-inventory.conf").split(separator: "\n")
            sum += lines.last { $0.hasPrefix(key) }.flatMap { UInt64($0.dropFirst(key.count)) } ?? 0
        }
        let text = "# The sum of limits.memoryMin on this host. The agent writes this file.\n[Slice]\n\(key)\(sum)\n"
        guard case let old = try machine.disk.textOrEmpty(path), old != text, sum > 0 || !old.isEmpty else { return }
        try machine.disk.makeDirectories(FileSystem.parent(of: path), mode: 0o755)
        try machine.disk.write(Array(text.utf8), to: path, mode: 0o644)
        try machine.backend.reload()
    }
}
