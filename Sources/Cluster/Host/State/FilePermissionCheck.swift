// Whether the server's user may use what the server needs: its configuration is root's to write and its own to read, its data is its own.
// Whoever copies files back as root, or closes folders with `chmod -R`, does not notice before the next start, which fails.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux

package struct FilePermissionCheck: HostedClusterComponent {
    let hosted: HostedCluster

    /// Of a data directory: segments of the log and snapshots are few. What is beyond was made by the same hand.
    private static let entriesMax = 4096

    /// What is wrong, a line each; nothing where everything belongs to one user.
    func problems(_ files: [RenderedFile]) throws -> [String] {
        // What runs under somebody else's unit has another user.
        guard let owner = hostState.serverOwner, try hosted.adoptedUnit.name == nil else { return [] }
        let closed = try readable(files).first { try !Self.hasAccess(owner, read: $0.path, isDirectory: $0.isDirectory) }
        let foreign = try dataDirectories().compactMap { try firstForeignOwnedPath(owner, $0) }.first
        return [
            closed.map { "the server cannot read \(hostState.displayPath($0.path))" },
            foreign.map { "\(hostState.displayPath($0)) is not owned by the server's user" },
        ].compactMap { $0 }
    }

    /// What was found is put right, and nothing else is touched.
    package func repair(_ files: [RenderedFile]) throws(GRPCStatus) -> [String] {
        guard let owner = hostState.serverOwner else { return [] }
        var repaired: [String] = []
        let closed = try perform { try readable(files).filter { try !Self.hasAccess(owner, read: $0.path, isDirectory: $0.isDirectory) } }
        for place in closed {
            try perform { try FileSystem.setMode(place.path, place.isDirectory ? 0o755 : 0o644) }
            repaired.append(place.path)
        }
        for directory in dataDirectories() {
            let foreign = try perform { try Self.pathsUnder(directory).filter { try Self.isForeign($0, owner.user) } }
            if foreign.isEmpty { continue }
            for path in foreign { try hostState.chownToServer(path) }
            repaired.append(directory)
        }
        return repaired
    }

    /// From the top down: below a folder that is closed nothing can be read.
    private func readable(_ files: [RenderedFile]) throws -> [(path: String, isDirectory: Bool)] {
        let (own, tls) = (directories.configuration(cluster), directories.tls(cluster))
        let rendered = files.map(\.path).filter { $0.hasPrefix(own + "/") }
        // Keys are looked after with their certificates.
        let open = try [(own, ".crl"), (tls, ".crt")].flatMap { directory, ending in
            try FileSystem.namesIfExists(in: directory).filter { $0.hasSuffix(ending) }.sorted().map { "\(directory)/\($0)" }
        }
        let closable = [directories.configurations, own, tls].map { ($0, true) }
        let all = closable + (rendered + open + [directories.admission(cluster)]).map { ($0, false) }
        return try all.filter { try FileSystem.exists($0.0) }
    }

    private func dataDirectories() -> [String] {
        let inventory = hosted.inventory
        return [directories.data(cluster, inventory) + "/member", inventory?.walDirectory.map { directories.root + $0 }].compactMap { $0 }
    }

    private func firstForeignOwnedPath(_ owner: (user: UInt32, group: UInt32), _ directory: String) throws -> String? {
        try Self.pathsUnder(directory).first { try Self.isForeign($0, owner.user) }
    }

    /// The folder itself, and what is in it. Links are not followed.
    private static func pathsUnder(_ directory: String) throws -> [String] {
        var (all, next) = ([directory], 0)
        while next < all.count, all.count < entriesMax {
            // A disk of its own has a folder that is the file system's.
            if try FileSystem.statusIfExists(all[next], followingLinks: false)?.isDirectory == true {
                all += try FileSystem.namesIfExists(in: all[next]).filter { $0 != "lost+found" }.map { "\(all[next])/\($0)" }
            }
            next += 1
        }
        return try all.filter(FileSystem.exists)
    }

    /// False for a file that the server has just deleted.
    private static func isForeign(_ path: String, _ user: UInt32) throws(SystemError) -> Bool {
        try FileSystem.statusIfExists(path, followingLinks: false).map { $0.user != user } ?? false
    }

    /// As the system decides it: by the first of owner, group and others that fits.
    static func hasAccess(_ owner: (user: UInt32, group: UInt32), read path: String, isDirectory: Bool = false) throws(SystemError) -> Bool
    {
        guard let status = try FileSystem.statusIfExists(path) else { return true }
        let wanted: UInt32 = isDirectory ? 0o1 : 0o4
        let shift: UInt32 = status.user == owner.user ? 6 : status.group == owner.group ? 3 : 0
        return status.mode >> shift & wanted != 0
    }
}
