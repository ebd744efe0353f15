// Finds and restores the unit files that a package or `covey agent install` has put on this host. The agent's sandbox keeps it from
// writing them, so `covey host enroll` does that.

import Inventory
import Linux

package enum InstalledUnits {
    /// Where systemd looks for units.
    private static let directories = ["/usr/lib", "/lib", "/usr/local/lib", "/etc"].map { $0 + "/systemd/system" }

    private static var directory: String { InstallationLayout.current.base + "/systemd/system" }

    /// Their paths are the names of the units.
    package static func missing() throws(SystemError) -> [RenderedFile] {
        var missing: [RenderedFile] = []
        for file in InstallationLayout.current.files where FileSystem.parent(of: file.path) == directory {
            let name = String(file.path.dropFirst(directory.count + 1))
            if try !exists(name) { missing.append(RenderedFile(path: name, text: file.text)) }
        }
        return missing
    }

    package static func restoreMissing() throws(SystemError) {
        for file in try missing() { try FileSystem.write(Array(file.text.utf8), to: "\(directory)/\(file.path)", mode: 0o644) }
    }

    private static func exists(_ name: String) throws(SystemError) -> Bool {
        for directory in directories where try FileSystem.entryExists("\(directory)/\(name)") { return true }
        return false
    }
}

extension InstallationLayout {
    /// That of the existing installation.
    package static var current: Self { FileSystem.isAccessible(local.binary) ? .local : .system }
}
