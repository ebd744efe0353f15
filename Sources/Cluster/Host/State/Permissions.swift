// Whether the server's user may use what the server needs: its configuration is root's to write and its own to read, its data is its own.
// Whoever copies files back as root, or closes folders with `chmod -R`, does not notice before the next start, which fails.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux

package struct Permissions: ClusterPart {
    let hosted: HostedCluster

    /// Of a data directory: segments of the log and snapshots are few. What is beyond was made by the same hand.
    private static let entriesMax = 4096

    /// What is wrong, a line each; nothing where everything belongs to one user.
    func problems(_ files: [RenderedFile]) -> [String] {
        // What runs under somebody else's unit has another user.
        guard let owner = keeper.serverOwner, hosted.foreignUnit.name == nil else { return [] }
        let closed = readable(files).first { !Self.may(owner, read: $0.path, isFolder: $0.isFolder) }
        let foreign = dataFolders().lazy.compactMap { strange(owner, $0) }.first
        return [
            closed.map { "the server cannot read \(keeper.shown($0.path))" },
            foreign.map { "\(keeper.shown($0)) is not owned by the server's user" },
        ].compactMap { $0 }
    }

    /// What was found is put right, and nothing else is touched.
    package func mend(_ files: [RenderedFile]) throws(GRPCStatus) -> [String] {
        guard let owner = keeper.serverOwner else { return [] }
        var mended: [String] = []
        for place in readable(files) where !Self.may(owner, read: place.path, isFolder: place.isFolder) {
            try keeper.check(unsafe chmod(place.path, place.isFolder ? 0o755 : 0o644), "chmod", place.path)
            mended.append(place.path)
        }
        for folder in dataFolders() where strange(owner, folder) != nil {
            for path in Self.below(folder) where Self.owner(path) != owner.user { try keeper.give(path) }
            mended.append(folder)
        }
        return mended
    }

    /// From the top down: below a folder that is closed nothing can be read.
    private func readable(_ files: [RenderedFile]) -> [(path: String, isFolder: Bool)] {
        let (own, tls) = (folders.configuration(cluster), folders.tls(cluster))
        let rendered = files.map(\.path).filter { $0.hasPrefix(own + "/") }
        // Keys are looked after with their certificates.
        let open = [(own, ".crl"), (tls, ".crt")].flatMap { folder, ending in
            FileSystem.namesIfReadable(in: folder).filter { $0.hasSuffix(ending) }.sorted().map { "\(folder)/\($0)" }
        }
        let closable = [folders.configurations, own, tls].map { ($0, true) }
        return (closable + (rendered + open + [folders.admission(cluster)]).map { ($0, false) }).filter { FileSystem.exists($0.0) }
    }

    private func dataFolders() -> [String] {
        let inventory = hosted.inventory
        return [folders.data(cluster, inventory) + "/member", inventory?.walDirectory.map { folders.root + $0 }].compactMap { $0 }
    }

    private func strange(_ owner: (user: UInt32, group: UInt32), _ folder: String) -> String? {
        Self.below(folder).first { Self.owner($0) != owner.user }
    }

    /// The folder itself, and what is in it. Links are not followed.
    private static func below(_ folder: String) -> [String] {
        var (all, next) = ([folder], 0)
        while next < all.count, all.count < entriesMax {
            // A disk of its own has a folder that is the file system's.
            if isFolder(all[next]) {
                all += FileSystem.namesIfReadable(in: all[next]).filter { $0 != "lost+found" }.map { "\(all[next])/\($0)" }
            }
            next += 1
        }
        return all.filter(FileSystem.exists)
    }

    private static func isFolder(_ path: String) -> Bool {
        var status = stat()
        return unsafe lstat(path, &status) == 0 && status.st_mode & S_IFMT == S_IFDIR
    }

    private static func owner(_ path: String) -> UInt32? {
        var status = stat()
        return unsafe lstat(path, &status) == 0 ? status.st_uid : nil
    }

    /// As the system decides it: by the first of owner, group and others that fits.
    static func may(_ owner: (user: UInt32, group: UInt32), read path: String, isFolder: Bool = false) -> Bool {
        var status = stat()
        guard unsafe stat(path, &status) == 0 else { return true }
        let wanted: UInt32 = isFolder ? 0o1 : 0o4
        let shift: UInt32 = status.st_uid == owner.user ? 6 : status.st_gid == owner.group ? 3 : 0
        return status.st_mode >> shift & wanted != 0
    }
}
