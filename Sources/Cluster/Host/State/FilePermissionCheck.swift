// Whether the server's user may use what the server needs: its configuration is root's to write and its own to read, its data is its own.
// Whoever copies files back as root, or closes folders with `chmod -R`, does not notice before the next start, which fails.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux

package struct FilePermissionCheck: ClusterComponent {
    let hosted: HostedCluster

    /// Of a data directory: segments of the log and snapshots are few. What is beyond was made by the same hand.
    private static let entriesMax = 4096

    /// What is wrong, a line each; nothing where everything belongs to one user.
    func problems(_ files: [RenderedFile]) -> [String] {
        // What runs under somebody else's unit has another user.
        guard let owner = keeper.serverOwner, hosted.adoptedUnit.name == nil else { return [] }
        let closed = readable(files).first { !Self.hasAccess(owner, read: $0.path, isDirectory: $0.isDirectory) }
        let foreign = dataDirectories().lazy.compactMap { firstForeignOwnedPath(owner, $0) }.first
        return [
            closed.map { "the server cannot read \(keeper.displayPath($0.path))" },
            foreign.map { "\(keeper.displayPath($0)) is not owned by the server's user" },
        ].compactMap { $0 }
    }

    /// What was found is put right, and nothing else is touched.
    package func repair(_ files: [RenderedFile]) throws(GRPCStatus) -> [String] {
        guard let owner = keeper.serverOwner else { return [] }
        var repaired: [String] = []
        for place in readable(files) where !Self.hasAccess(owner, read: place.path, isDirectory: place.isDirectory) {
            try keeper.check(unsafe chmod(place.path, place.isDirectory ? 0o755 : 0o644), "chmod", place.path)
            repaired.append(place.path)
        }
        for directory in dataDirectories() where firstForeignOwnedPath(owner, directory) != nil {
            for path in Self.pathsUnder(directory) where Self.owner(path) != owner.user { try keeper.chownToServer(path) }
            repaired.append(directory)
        }
        return repaired
    }

    /// From the top down: below a folder that is closed nothing can be read.
    private func readable(_ files: [RenderedFile]) -> [(path: String, isDirectory: Bool)] {
        let (own, tls) = (directories.configuration(cluster), directories.tls(cluster))
        let rendered = files.map(\.path).filter { $0.hasPrefix(own + "/") }
        // Keys are looked after with their certificates.
        let open = [(own, ".crl"), (tls, ".crt")].flatMap { directory, ending in
            FileSystem.namesIfReadable(in: directory).filter { $0.hasSuffix(ending) }.sorted().map { "\(directory)/\($0)" }
        }
        let closable = [directories.configurations, own, tls].map { ($0, true) }
        return (closable + (rendered + open + [directories.admission(cluster)]).map { ($0, false) }).filter { FileSystem.exists($0.0) }
    }

    private func dataDirectories() -> [String] {
        let inventory = hosted.inventory
        return [directories.data(cluster, inventory) + "/member", inventory?.walDirectory.map { directories.root + $0 }].compactMap { $0 }
    }

    private func firstForeignOwnedPath(_ owner: (user: UInt32, group: UInt32), _ directory: String) -> String? {
        Self.pathsUnder(directory).first { Self.owner($0) != owner.user }
    }

    /// The folder itself, and what is in it. Links are not followed.
    private static func pathsUnder(_ directory: String) -> [String] {
        var (all, next) = ([directory], 0)
        while next < all.count, all.count < entriesMax {
            // A disk of its own has a folder that is the file system's.
            if isDirectory(all[next]) {
                all += FileSystem.namesIfReadable(in: all[next]).filter { $0 != "lost+found" }.map { "\(all[next])/\($0)" }
            }
            next += 1
        }
        return all.filter(FileSystem.exists)
    }

    private static func isDirectory(_ path: String) -> Bool {
        var status = stat()
        return unsafe lstat(path, &status) == 0 && status.st_mode & S_IFMT == S_IFDIR
    }

    private static func owner(_ path: String) -> UInt32? {
        var status = stat()
        return unsafe lstat(path, &status) == 0 ? status.st_uid : nil
    }

    /// As the system decides it: by the first of owner, group and others that fits.
    static func hasAccess(_ owner: (user: UInt32, group: UInt32), read path: String, isDirectory: Bool = false) -> Bool {
        var status = stat()
        guard unsafe stat(path, &status) == 0 else { return true }
        let wanted: UInt32 = isDirectory ? 0o1 : 0o4
        let shift: UInt32 = status.st_uid == owner.user ? 6 : status.st_gid == owner.group ? 3 : 0
        return status.st_mode >> shift & wanted != 0
    }
}
