// The directory in which this machine keeps its state for one cluster. It is `NAME`, or `NAME-UID` if another cluster has the same name.
//
//     .covey/main/
//       uid                       the UID of the cluster that the directory belongs to
//       record                    the newest cluster record that this machine has verified
//       pki/                      the CAs, keys 0600
//       client/                   the operator's certificate and key
//       hosts/m1/                 for a cluster of `covey up`: the root directory of each host
//       lock                      held while `covey up` runs

import CLinux
import Crypto
import Glibc
import Inventory
import Linux
import Primitives

package struct StateDirectory: Sendable {
    /// An absolute path, because members are started with paths below it.
    package var root: String

    /// The UID that was pinned when this value was created; nil if there was none.
    package let uid: String?
    private let requestedUID: String?
    package let disk: any Disk

    /// Without a `uid`, the directory is `base/cluster`, whichever cluster it belongs to.
    package init(_ base: String, cluster: String, uid: String?, on disk: any Disk = LinuxDisk()) throws(PKIError) {
        self.disk = disk
        let plain = Self.absolute(base) + "/" + cluster
        let pinned = try Self.pinnedUID(plain, disk)
        requestedUID = uid
        guard let uid, pinned != uid else {
            (root, self.uid) = (plain, pinned)
            return
        }
        let qualified = "\(plain)-\(uid.prefix(8))"
        let other = try Self.pinnedUID(qualified, disk)
        if pinned == nil, other != uid {
            (root, self.uid) = (plain, nil)
            return
        }
        if let other, other != uid { throw Self.conflict(qualified, other, uid) }
        (root, self.uid) = (qualified, other)
    }

    private static func pinnedUID(_ root: String, _ disk: any Disk) throws(PKIError) -> String? {
        guard let bytes = try disk.pki.readIfExists(root + "/uid") else { return nil }
        let text = String(decoding: bytes, as: UTF8.self).filter { !$0.isWhitespace }
        guard Hexadecimal.decode(text)?.count == 16 else {
            throw .library(what: root + "/uid", reason: "is not a cluster UID; write the inventory's metadata.uid into it")
        }
        return text
    }

    private static func conflict(_ root: String, _ pinned: String, _ wanted: String) -> PKIError {
        .library(what: root, reason: "belongs to cluster \(pinned), not to \(wanted); choose another directory with --state-dir")
    }

    /// Creates the directory and pins the UID. Also makes git ignore the directory, because it contains keys.
    package func create() throws(PKIError) {
        try disk.pki.makeDirectories(root)
        if let requestedUID {
            if let pinned = try Self.pinnedUID(root, disk) {
                guard pinned == requestedUID else { throw Self.conflict(root, pinned, requestedUID) }
            } else {
                try disk.pki.write(Array((requestedUID + "\n").utf8), to: root + "/uid", mode: 0o644)
            }
        }
        let ignored = root.split(separator: "/").dropLast().map { "/" + $0 }.joined() + "/.gitignore"
        // If the base directory is not writable, ignoring it is its owner's responsibility.
        if !disk.mayExist(ignored) { bestEffort { try disk.write(Array("*\n".utf8), to: ignored, mode: 0o644) } }
    }

    /// Creates a directory for an application's key. It is usually in the inventory's checkout, so a new one is ignored by git.
    package static func createForKeys(_ path: String) throws(PKIError) {
        guard try !PKIFileSystem.local.exists(path) else { return }
        try PKIFileSystem.local.makeDirectories(path)
        try PKIFileSystem.local.write(Array("*\n".utf8), to: path + "/.gitignore", mode: 0o644)
    }

    package var record: String { root + "/record" }
    package var lock: String { root + "/lock" }
    package var pki: String { root + "/pki" }
    package var client: String { root + "/client" }
    package func localHost(_ name: String) -> String { "\(root)/hosts/\(name)" }

    /// The path as seen from any directory.
    package static func absolute(_ path: String) -> String { normalized(path.hasPrefix("/") ? path : workingDirectory() + "/" + path) }

    private static func workingDirectory() -> String {
        guard let path = unsafe getcwd(nil, 0) else { return "" }
        defer { unsafe free(path) }
        return unsafe String(cString: path)
    }

    /// Removes `.` parts and double slashes, which would otherwise show in every message.
    private static func normalized(_ path: String) -> String {
        "/" + path.split(separator: "/").filter { $0 != "." }.joined(separator: "/")
    }
}
