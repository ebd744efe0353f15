// systemd builds a unit's view of the file systems when it starts the unit. New mounts appear in it, but a remount does not, and a
// directory that did not exist stays read-only. So the agent has itself and the backup worker restarted after such a change.

import Glibc
import Host
import IO
import Inventory
import Linux

struct SandboxWatcher {
    /// The sandbox keeps these read-only anyway, and package managers remount them.
    private static let ignored = ["/usr", "/boot", "/efi", "/proc", "/sys", "/dev", "/run"]
    private static let restrictions: Set<String> = ["ro", "noexec"]

    private let units: [String]
    private let missingDirectories: [String]
    /// By mount ID, as they were when the mount entered the sandbox.
    private var known: [String: Set<String>] = [:]

    static func start(_ paths: ClusterPaths) throws(SystemError) {
        let table = try FileSystem.openDescriptor(MountTable.ofHost, O_RDONLY)
        let watcher = SandboxWatcher(
            units: ["covey-backup@\(paths.cluster).service", paths.agent.instance.unit + ".service"],
            missingDirectories: ["/etc/tmpfiles.d"].filter { !FileSystem.mayExist($0) })
        BackgroundThread.detach(name: "sandbox") {
            var watcher = watcher
            while true {
                do { try watcher.check() } catch { TerminalOutput.error("covey agent: \(error)\n") }
                // The kernel reports each change of the mounts.
                var entry = pollfd(fd: table, events: Int16(POLLPRI), revents: 0)
                _ = unsafe poll(&entry, 1, 5_000)
                usleep(100_000)
            }
        }
    }

    private mutating func check() throws {
        let mounts = try MountTable(reading: MountTable.ofHost).mounts.filter { mount in
            !Self.ignored.contains { MountTable.isPath(mount.path, within: $0) }
        }
        // The kernel uses an ID again.
        known = Dictionary(mounts.map { ($0.id + $0.path, known[$0.id + $0.path] ?? $0.options.intersection(Self.restrictions)) }) { $1 }
        let remounted = mounts.first { known[$0.id + $0.path]?.isSubset(of: $0.options) == false }?.path
        guard let path = remounted ?? missingDirectories.first(where: FileSystem.isAccessible) else { return }
        TerminalOutput.error("covey agent: restarting, because \(path) was \(remounted == nil ? "created" : "remounted")\n")
        _ = try PipedProcess.run(["systemctl", "try-restart", "--no-block"] + units, input: [], within: 10_000_000_000)
    }
}
