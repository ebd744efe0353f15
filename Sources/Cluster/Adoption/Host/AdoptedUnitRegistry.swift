// The systemd units of adopted members, which Covey did not install.

import Crypto
import Linux

/// What the supervisor must know of it.
package struct AdoptedUnitRegistry: Sendable {
    package let directories: AgentPaths

    private let disk: any Disk

    package init(_ directories: AgentPaths, on disk: any Disk) { (self.directories, self.disk) = (directories, disk) }

    func record(_ cluster: String) -> String { directories[cluster].records + "/unit" }

    /// Nil for a member that runs under Covey's unit.
    package func name(_ cluster: String) throws(SystemError) -> String? {
        guard let bytes = try disk.readIfExists(record(cluster)), !bytes.isEmpty else { return nil }
        return String(decoding: bytes, as: UTF8.self)
    }

    /// A unit in /etc/systemd/system cannot be masked, so one that must not start has a condition that never holds.
    private func fence(_ unit: String) -> String { "\(directories.root)/etc/systemd/system/\(unit).d/50-covey.conf" }

    package func isFenced(_ unit: String) throws(SystemError) -> Bool { try disk.exists(fence(unit)) }

    package func setFenced(_ unit: String, _ cluster: String, _ on: Bool) throws(SystemError) {
        let path = fence(unit)
        guard on else {
            try disk.remove(path)
            // Only when it is empty: others may have drop-ins of their own.
            bestEffort { try disk.removeEmptyDirectory(FileSystem.parent(of: path)) }
            return
        }
        let text = """
            # The data of this member is Covey's: covey-server@\(cluster).service runs it, and etcd must not be started on it.
            # `covey migrate --to etcd` gives the data back and removes this file.
            [Unit]
            ConditionPathExists=/etc/covey/\(cluster)/\(unit).may-start

            """
        try disk.makeDirectories(String(path[..<(path.lastIndex(of: "/") ?? path.endIndex)]), mode: 0o755)
        try disk.write(Array(text.utf8), to: path, mode: 0o644)
    }
}
