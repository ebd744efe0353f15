// Admits only listed clients while a cluster is being bootstrapped, because other clients' writes would be lost if the bootstrap were
// aborted. The bootstrap writes the allowed common names to a file, one per line, and removes the file when the cluster is ready; no
// restart is needed. Loopback connections are always admitted.
//
// The file is read for each connection while it exists. Once it is gone, it is never checked again.

import Crypto
import Glibc

final class BootstrapClientAllowlist {
    static let refusal = "only listed certificates are admitted while the cluster is being created"

    private let path: String
    private(set) var isOpen: Bool

    /// `path`: empty to admit everybody.
    init(_ path: String) {
        self.path = path
        isOpen = path.isEmpty
    }

    /// `name`: the name in the verified certificate; nil when there is no certificate.
    func admits(_ name: String?, from remote: String) -> Bool {
        if isOpen || remote == "::1" || remote.hasPrefix("127.") || remote.hasPrefix("::ffff:127.") { return true }
        do throws(PKIError) {
            let lines = String(decoding: try PKIFileSystem.local.read(path), as: UTF8.self).split(separator: "\n")
            return lines.contains { $0 == name ?? "" }
        } catch {
            // If the file exists but cannot be read, nobody is admitted.
            guard case .file(let failure) = error, failure.code == ENOENT else { return false }
            isOpen = true
            return true
        }
    }
}
