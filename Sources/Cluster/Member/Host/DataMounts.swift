// Remembers which mounts hold a member's data, because the directory below a failed mount looks like lost data (ADR 54). The memory is a
// drop-in of the server's unit, so systemd does not start the server without them either. An adopted member's unit gets a copy.

import IO
import Inventory
import Linux
import Rules

package struct DataMounts {
    static let dropInName = "40-mounts.conf"
    package static let adoptedDropInName = "40-covey-mounts.conf"
    private static let assertion = "AssertPathIsMountPoint="

    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    private var dropIn: String { "\(machine.paths.root)/etc/systemd/system/covey-server@\(machine.cluster).service.d/\(Self.dropInName)" }

    /// Nil if no mount is missing. `data` replaces the inventory's data directory.
    package func problem(_ inventory: Inventory?, data: String? = nil) throws(SystemError) -> String? {
        guard let table = try machine.backend.mounts() else { return nil }
        let mounted = table.mounts.map(\.path)
        let directories = try directories(inventory, data: data)
        if let missing = try remembered().first(where: { !mounted.contains($0) }) {
            // A static pod starts without the mount, and would keep using the directory that the mount hides.
            if MountTable.isPath(directories[0], within: missing), try machine.disk.exists(directories[0] + "/member") {
                return
                    "\(missing) is not mounted, and there is OTHER DATA below the mount point, in \(machine.displayPath(directories[0])). "
                    + "If a server runs on that, stop it before you mount the disk. To do without the mount, delete "
                    + "\(machine.displayPath(dropIn))"
            }
            return "\(missing) is not mounted. The data is on that file system, and is used again as soon as it is mounted. If it is "
                + "gone for good, mount a new disk there, or delete \(machine.displayPath(dropIn)) and its line in /etc/fstab"
        }
        guard try !machine.disk.exists(directories[0] + "/member") else { return nil }
        let listed = try configuredMounts()
        for path in holding(try withSources(directories), among: Array(listed.keys)) where try !mounted.contains(resolved(path)) {
            return "\(path) is not mounted, although \(listed[path]?.file ?? "") lists it, and the data belongs there"
        }
        for path in holding(try withSources(directories), among: Array(listed.keys)) {
            guard let source = listed[path]?.boundDirectory,
                try table.mount(of: resolved(source))?.device != table.mount(of: resolved(path))?.device
            else { continue }
            return "\(path) was bound before the file system of \(source) was mounted. Run umount \(path) first"
        }
        // What is mounted on top of a private mount does not enter the agent's sandbox.
        let own = MountTable(parsing: try machine.disk.textOrEmpty(machine.paths.root + "/proc/self/mountinfo"))
        if ServiceSandbox.obstacle(to: directories[0], isWritten: false) == nil, let seen = own.mount(of: directories[0]),
            let real = table.mount(of: directories[0]), seen.device != real.device
        {
            return "the agent does not see the file system that is now mounted at \(real.path). Restart the agent"
        }
        return nil
    }

    private struct ConfiguredMount {
        var file: String
        /// The source of a bind mount.
        var boundDirectory: String?
    }

    /// By mount point.
    private func configuredMounts() throws(SystemError) -> [String: ConfiguredMount] {
        var found: [String: ConfiguredMount] = [:]
        func lines(_ path: String) throws(SystemError) -> [Substring] {
            try machine.disk.textOrEmpty(machine.paths.root + path).split(separator: "\n")
        }
        func add(_ source: Substring, at point: Substring, options: Substring, file: String) {
            func normalized(_ path: Substring) -> String { "/" + path.split(separator: "/").joined(separator: "/") }
            let isBind = options.split(separator: ",").contains { $0 == "bind" || $0 == "rbind" }
            found[normalized(point)] = ConfiguredMount(file: file, boundDirectory: isBind ? normalized(source) : nil)
        }
        for fields in try lines("/etc/fstab").map({ $0.split(whereSeparator: \.isWhitespace) }) {
            guard fields.count > 1, !fields[0].hasPrefix("#") else { continue }
            add(fields[0], at: fields[1], options: fields.dropFirst(3).first ?? "", file: "/etc/fstab")
        }
        let units = "/etc/systemd/system"
        for name in try machine.disk.namesIfExists(in: machine.paths.root + units) where name.hasSuffix(".mount") {
            // A masked unit is a link to /dev/null.
            guard try machine.disk.statusIfExists("\(machine.paths.root)\(units)/\(name)")?.isRegularFile == true else { continue }
            let settings = try lines("\(units)/\(name)")
            func value(_ key: String) -> Substring { settings.last { $0.hasPrefix(key) }?.dropFirst(key.count) ?? "" }
            add(value("What="), at: value("Where="), options: value("Options="), file: "\(units)/\(name)")
        }
        return found
    }

    /// Adds where the directories really are, because a bind mount also succeeds with the empty directory below a missing disk.
    private func withSources(_ directories: [String]) throws(SystemError) -> [String] {
        let listed = try configuredMounts()
        var all = directories
        for var directory in directories {
            // A source can be a bind mount itself, or lie below its own mount point.
            var points = Array(listed.keys)
            while let point = holding([directory], among: points).first, let source = listed[point]?.boundDirectory {
                points.removeAll { $0 == point }
                directory = try resolved(source + directory.dropFirst(point.count))
                all.append(directory)
            }
        }
        return all
    }

    package func require(_ inventory: Inventory?) throws(AgentError) {
        guard let problem = try machine.perform({ try problem(inventory) }) else { return }
        throw AgentError(.refused, "\(machine.name): \(problem)")
    }

    /// Forgets nothing while a mount is missing.
    package func remember() throws(AgentError) {
        try machine.perform {
            guard let inventory = machine.inventory, let mounted = try machine.backend.mounts()?.mounts.map(\.path),
                case let known = try remembered(),
                known.allSatisfy(mounted.contains), case let current = holding(try withSources(directories(inventory)), among: mounted),
                current != known
            else { return }
            let text =
                "# The mounts of the member's data. The agent writes this file.\n[Unit]\n"
                + current.map { "\(Self.assertion)\($0)\n" }.joined()
            try machine.disk.makeDirectories(FileSystem.parent(of: dropIn), mode: 0o755)
            try machine.disk.write(Array(text.utf8), to: dropIn, mode: 0o644)
            try machine.backend.reload()
        }
        try machine.perform { try updateAdoptedUnit() }
    }

    /// Without its data, such a unit would start a new, empty cluster. A unit that runs other things as well is left alone.
    private func updateAdoptedUnit() throws {
        guard let unit = try AdoptedUnitRegistry(machine.paths.agent, on: machine.disk).name(machine.cluster),
            !Inventory.Host.sharedUnits.contains(unit)
        else { return }
        let path = "\(machine.paths.root)/etc/systemd/system/\(unit).d/\(Self.adoptedDropInName)"
        let wanted = try machine.disk.readIfExists(dropIn)
        guard try machine.disk.readIfExists(path) != wanted else { return }
        if let wanted {
            try machine.disk.makeDirectories(FileSystem.parent(of: path), mode: 0o755)
            try machine.disk.write(wanted, to: path, mode: 0o644)
        } else {
            try machine.disk.remove(path)
        }
        try machine.backend.reload()
    }

    private func remembered() throws(SystemError) -> [String] {
        try machine.disk.textOrEmpty(dropIn).split(separator: "\n").filter { $0.hasPrefix(Self.assertion) }.map {
            String($0.dropFirst(Self.assertion.count))
        }
    }

    /// The data directory comes first.
    private func directories(_ inventory: Inventory?, data: String? = nil) throws(SystemError) -> [String] {
        try [data ?? machine.paths.data(inventory), machine.paths.separateLog(inventory)].compactMap(\.self).map(resolved)
    }

    /// The innermost mount point of each directory.
    private func holding(_ directories: [String], among mountPoints: [String]) -> [String] {
        let innermost = directories.compactMap { directory in
            mountPoints.filter { $0 != "/" && MountTable.isPath(directory, within: $0) }.max { $0.count < $1.count }
        }
        return Set(innermost).sorted()
    }

    /// Follows the links of a path that may not exist.
    func resolved(_ path: String) throws(SystemError) -> String {
        var rest = path.split(separator: "/")[...]
        var done: [Substring] = []
        var links = 0
        while let name = rest.popFirst() {
            if name == ".." { _ = done.popLast() }
            if name == ".." || name == "." { continue }
            let target = links < 40 ? try machine.disk.linkTarget("/" + (done + [name]).joined(separator: "/")) : ""
            guard !target.isEmpty else {
                done.append(name)
                continue
            }
            links += 1
            if target.hasPrefix("/") { done = [] }
            rest = target.split(separator: "/")[...] + rest
        }
        return "/" + done.joined(separator: "/")
    }
}
