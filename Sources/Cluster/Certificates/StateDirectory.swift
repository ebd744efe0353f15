// The folder of a local cluster. It contains everything that `covey up` knows about the cluster.
//
//     .covey/main/
//       ledger.json               what was made: token, cluster id, members
//       lock                      held while a `covey up` runs
//       pki/                      the two authorities, keys 0600
//       client/                   certificate and key of the operator, `env` to source in a shell
//       members/m1/               data/, tls/, log, identity.json
//       quarantine/               data that was set aside, never deleted

import CLinux
import Crypto
import Glibc
import Inventory
import Linux
import Primitives

package struct StateDirectory: Sendable, Equatable {
    /// An absolute path, because members are started with paths below it.
    package var root: String

    package init(_ base: String, cluster: String) {
        let absolute = base.hasPrefix("/") ? base : Self.workingDirectory() + "/" + base
        root = Self.normalized(absolute) + "/" + cluster
    }

    /// Also tells git to ignore the folder, because it contains keys.
    package func create() throws(PKIError) {
        try PKIFileSystem.makeDirectories(root)
        let ignored = root.split(separator: "/").dropLast().map { "/" + $0 }.joined() + "/.gitignore"
        // If only the cluster's own folder can be written, the owner of the others has taken care of this.
        if !FileSystem.mayExist(ignored) { bestEffort { try FileSystem.write(Array("*\n".utf8), to: ignored, mode: 0o644) } }
    }

    package var ledger: String { root + "/ledger.json" }
    package var lock: String { root + "/lock" }
    package var pki: String { root + "/pki" }
    package var client: String { root + "/client" }
    package var environment: String { client + "/env" }
    package func member(_ name: String) -> String { "\(root)/members/\(name)" }
    package func data(_ name: String) -> String { member(name) + "/data" }
    package func tls(_ name: String) -> String { member(name) + "/tls" }
    package func accessLog(_ name: String) -> String { member(name) + "/access.log" }
    package func log(_ name: String) -> String { member(name) + "/log" }
    package func identity(_ name: String) -> String { member(name) + "/identity.json" }

    /// Whether the member has data on disk. A directory that cannot be read may hold some.
    package func hasData(_ name: String) -> Bool { FileSystem.mayExist(data(name) + "/member") }

    /// Moves a member's data and identity aside, and returns their new place.
    package func quarantine(_ name: String, stamp: String) throws(PKIError) -> String {
        let place = "\(root)/quarantine/\(stamp)-\(name)"
        try PKIFileSystem.makeDirectories(place)
        for (from, to) in [(data(name), "data"), (identity(name), "identity.json")] where try PKIFileSystem.exists(from) {
            try PKIFileSystem.rename(from, to: "\(place)/\(to)")
        }
        return place
    }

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
