// The mounts that a process sees, from its mountinfo file.

package struct MountTable: Sendable {
    package struct Mount: Sendable, Equatable {
        package var id: String
        /// MAJOR:MINOR of its file system.
        package var device: String
        package var path: String
        /// Those of this mount, not of its file system: `ro`, `noexec` and so on.
        package var options: Set<String>
    }

    /// systemd's are the host's own, without the sandbox of a unit.
    package static let ofHost = "/proc/1/mountinfo"

    package let mounts: [Mount]

    package init(parsing text: String) {
        mounts = text.split(separator: "\n").map { $0.split(separator: " ") }.compactMap { fields in
            // An automount point stands for a mount that may never succeed.
            guard fields.count > 5, fields.drop(while: { $0 != "-" }).dropFirst().first != "autofs" else { return nil }
            let options = Set(fields[5].split(separator: ",").map(String.init))
            return Mount(id: String(fields[0]), device: String(fields[2]), path: String(fields[4]), options: options)
        }
    }

    package init(reading path: String) throws(SystemError) {
        self.init(parsing: String(decoding: try FileSystem.read(path), as: UTF8.self))
    }

    /// The mount that holds a path without links.
    package func mount(of path: String) -> Mount? {
        mounts.filter { Self.isPath(path, within: $0.path) }.reversed().max { $0.path.count < $1.path.count }
    }

    /// Whether a path is the directory, or is below it.
    package static func isPath(_ path: String, within directory: String) -> Bool {
        directory == "/" || path == directory || path.hasPrefix(directory + "/")
    }
}
