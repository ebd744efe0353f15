// Checks that the user of the server and the backup worker can run its releases, can read its configuration, and owns its data. Files that
// root copied back, or a `chmod -R`, would otherwise go unnoticed until the next start fails.

import Inventory
import Linux
import Rules

package struct FilePermissionCheck {
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    /// A data directory has few files. Any beyond this number most likely have the same owner as the others.
    private static let entriesMax = 4096

    /// What is wrong, a line each; nothing where everything belongs to one user.
    func problems(_ files: [RenderedFile]) throws -> [String] {
        // An adopted unit runs as another user.
        guard let owner = machine.serverOwner, try AdoptedUnit(machine).name == nil else { return [] }
        let closed = try closedPlaces(files, owner).first
        let foreign = try dataDirectories().compactMap { try firstForeignOwnedPath(owner, $0) }.first
        return [
            try unreadableBackupCredentials().first.map { "the backup worker cannot read \(machine.displayPath($0))" },
            closed.map { "the server cannot read \(machine.displayPath($0.path))" },
            foreign.map { "\(machine.displayPath($0)) is not owned by the server's user" },
        ].compactMap { $0 }
    }

    /// What was found is put right, and nothing else is touched.
    package func repair(_ files: [RenderedFile]) throws(AgentError) -> [String] {
        guard let owner = machine.serverOwner else { return [] }
        // These come first, because they decide whether their directory is opened.
        var repaired = try machine.perform { try unreadableBackupCredentials() }
        for path in repaired {
            try machine.perform {
                try machine.disk.setOwner(path, user: owner.user, group: owner.group)
                try machine.disk.setMode(path, 0o600)
            }
        }
        for place in try machine.perform({ try closedPlaces(files, owner) }) {
            try machine.perform {
                if place.isForGroupOnly { try machine.disk.setOwner(place.path, user: 0, group: owner.group) }
                try machine.disk.setMode(place.path, place.mode)
            }
            repaired.append(place.path)
        }
        for directory in dataDirectories() {
            let isChanged = try machine.perform {
                try machine.disk.exists(directory) && machine.disk.setOwnerRecursively(directory, user: owner.user, group: owner.group)
            }
            if isChanged { repaired.append(directory) }
        }
        return repaired
    }

    /// Only files in Covey's own directory count, so that no inventory can obtain another file. With a drop-in, systemd may pass them on.
    func unreadableBackupCredentials() throws(SystemError) -> [String] {
        guard let owner = machine.serverOwner, let targets = machine.renderedInventory?.backup?.targets else { return [] }
        let login = machine.paths.loginFile
        let usual = targets.filter { $0.credentials == nil }.map { "\(FileSystem.parent(of: login))/\($0.name)" }
        var unreadable: [String] = []
        for path in usual + [login] where try machine.disk.statusIfExists(path, followingLinks: false)?.isRegularFile == true {
            if try !hasAccess(owner, read: path) { unreadable.append(path) }
        }
        guard !unreadable.isEmpty, try OwnUnit.backupWorker.dropIns(on: machine).isEmpty else { return [] }
        return unreadable
    }

    /// Those above the paths, and above the server's watermarks, that the server's user may not enter.
    func closedDirectories(above paths: [String]) throws(SystemError) -> [String] {
        guard let owner = machine.serverOwner else { return [] }
        let watermarks = machine.paths.root + FileSystem.parent(of: HostFileRenderer.ackWatermarkFile(machine.cluster))
        var all: Set<String> = []
        for var path in (paths + [watermarks]).map(FileSystem.parent) {
            while path.count > machine.paths.root.count + 1, all.insert(path).inserted { path = FileSystem.parent(of: path) }
        }
        var closed: [String] = []
        for path in all.sorted() where try !hasAccess(owner, read: path, isExecutable: true) {
            if try machine.serverAccount?.hasFurtherAccess(path) != true { closed.append(path) }
        }
        return closed
    }

    /// Why the server could not read a file that is not Covey's; nil if it can.
    func obstacle(toReading path: String) throws(SystemError) -> String? {
        guard let owner = machine.serverOwner else { return nil }
        guard try machine.disk.statusIfExists(path) != nil else { return "it does not exist" }
        if let closed = try closedDirectories(above: [path]).first(where: { path.hasPrefix($0 + "/") }) {
            return "the user covey may not enter \(machine.displayPath(closed))"
        }
        if try hasAccess(owner, read: path) { return nil }
        return try machine.serverAccount?.hasFurtherAccess(path) == true ? nil : "the user covey may not read it"
    }

    /// A file or a directory, and the mode that a repair gives it.
    private struct Place {
        var path: String
        var mode: UInt32
        var isExecutable: Bool { mode & 0o100 != 0 }
        var isForGroupOnly: Bool { mode & 0o007 == 0 }
    }

    /// Parents come first, because nothing below a closed directory can be read.
    private func closedPlaces(_ files: [RenderedFile], _ owner: (user: UInt32, group: UInt32)) throws -> [Place] {
        let all =
            try directoriesAndBinaries().map { Place(path: $0, mode: 0o755) } + publicFiles(files).map { Place(path: $0, mode: 0o644) }
        let top = [Place(path: machine.paths.configurations, mode: 0o750)]
        return try (top + all + credentialsDirectory(owner.user)).filter {
            try !hasAccess(owner, read: $0.path, isExecutable: $0.isExecutable)
        }
    }

    private func directoriesAndBinaries() throws -> [String] {
        let paths = machine.paths
        let store = MemberReleaseSelector(machine).releases
        let releases = try store.all().flatMap { [FileSystem.parent(of: store.path($0)), store.path($0)] }
        return [FileSystem.parent(of: paths.versions), paths.versions] + releases + [paths.configuration, paths.tls]
    }

    /// The administrator's directory of backup credentials. It may stay closed if systemd passes them on, and root owns them all.
    private func credentialsDirectory(_ user: UInt32) throws -> [Place] {
        let directory = FileSystem.parent(of: machine.paths.loginFile)
        let isUsed = try machine.disk.namesIfExists(in: directory).contains { try !isForeign("\(directory)/\($0)", user) }
        return isUsed ? [Place(path: directory, mode: 0o750)] : []
    }

    private func publicFiles(_ files: [RenderedFile]) throws -> [String] {
        let (own, tls) = (machine.paths.configuration, machine.paths.tls)
        let rendered = files.map(\.path).filter { $0.hasPrefix(own + "/") }
        // Keys are checked with their certificates.
        let open = try [(own, ".crl"), (tls, ".crt")].flatMap { directory, ending in
            try machine.disk.namesIfExists(in: directory).filter { $0.hasSuffix(ending) }.sorted().map { "\(directory)/\($0)" }
        }
        let paths = machine.paths
        let ofWorker = [paths.inventory, paths.hostNameFile, paths.uidFile, paths.ledgerCopy, paths.recordCopy, paths.encryptedCAs]
        return rendered + open + [paths.admission] + ofWorker
    }

    private func dataDirectories() -> [String] {
        let inventory = machine.renderedInventory
        return [machine.paths.data(inventory) + "/member", inventory?.walDirectory.map { machine.paths.root + $0 }].compactMap { $0 }
    }

    /// The agent follows no link that a server's user could change, so it could neither convert such data nor start a server on it.
    func firstLinkInData() throws -> String? {
        let member = machine.paths.data(machine.renderedInventory) + "/member"
        let paths = try dataDirectories().flatMap { directory in try pathsUnder(directory).filter { $0 != directory } }
        return try ([member] + paths).first { try !machine.disk.linkTarget($0).isEmpty }
    }

    private func firstForeignOwnedPath(_ owner: (user: UInt32, group: UInt32), _ directory: String) throws -> String? {
        try pathsUnder(directory).first { try isForeign($0, owner.user) }
    }

    /// The directory and its contents. Links are not followed.
    private func pathsUnder(_ directory: String) throws -> [String] {
        var (all, next) = ([directory], 0)
        while next < all.count, all.count < Self.entriesMax {
            // On a dedicated file system, lost+found belongs to root.
            if try machine.disk.statusIfExists(all[next], followingLinks: false)?.isDirectory == true {
                all += try machine.disk.namesIfExists(in: all[next]).filter { $0 != "lost+found" }.map { "\(all[next])/\($0)" }
            }
            next += 1
        }
        return try all.filter(machine.disk.exists)
    }

    /// False for a file that the server has just deleted.
    private func isForeign(_ path: String, _ user: UInt32) throws(SystemError) -> Bool {
        try machine.disk.statusIfExists(path, followingLinks: false).map { $0.user != user } ?? false
    }

    /// As the system decides it: by the first of owner, group and others that fits. True for a file that does not exist.
    func hasAccess(_ owner: (user: UInt32, group: UInt32), read path: String, isExecutable: Bool = false) throws(SystemError) -> Bool {
        guard let status = try machine.disk.statusIfExists(path) else { return true }
        let wanted: UInt32 = isExecutable ? 0o1 : 0o4
        let shift: UInt32 = status.user == owner.user ? 6 : status.group == owner.group ? 3 : 0
        return status.mode >> shift & wanted != 0
    }
}
