// Finds paths that the units' sandbox hides or protects. They are not errors of the file itself, because a cluster record with such a
// path must stay readable.

import BackupModel

package enum ServiceSandbox {
    private static let hiddenDirectories: [(directories: [String], reason: String)] = [
        (["/home", "/root", "/run/user"], "cannot see home directories"),
        (["/tmp", "/var/tmp"], "have temporary directories of their own, which are deleted when they stop"),
        (["/dev"], "have a /dev of their own"),
    ]
    private static let readOnlyDirectories = ["/usr", "/etc", "/boot", "/efi"]

    /// Why the services cannot use a path without links; nil if they can.
    package static func obstacle(to path: String, isWritten: Bool) -> String? {
        func isWithin(_ directory: String) -> Bool { (path + "/").hasPrefix(directory + "/") }
        let readOnly = readOnlyDirectories.first { isWritten && isWithin($0) }.map { "cannot write to \($0)" }
        return (hiddenDirectories.first { $0.directories.contains(where: isWithin) }?.reason ?? readOnly).map { "Covey's services \($0)" }
    }
}

extension Inventory {
    /// etcd builds a new log beside its directory, and then renames it. So it must be able to write here.
    package var parentOfEtcdLog: String? {
        guard engine.binary != nil, let walDirectory else { return nil }
        return "/" + walDirectory.split(separator: "/").dropLast().joined(separator: "/")
    }

    /// Leaves out the settings that `current` has as well, so that they block no repair.
    package func sandboxProblems(besides current: Inventory? = nil) -> [InventoryProblem] {
        guard supervisor == .systemd else { return [] }
        let known = current?.pathsOnHosts.map(\.path) ?? []
        return pathsOnHosts.filter { !known.contains($0.path) }.compactMap { key, path, isWritten in
            guard let reason = ServiceSandbox.obstacle(to: path, isWritten: isWritten) else { return nil }
            return InventoryProblem(
                at: place(key), key, "\(path) cannot be used, because \(reason)",
                remedy: "use a path below /var/lib, /srv or /mnt, where that disk can also be mounted")
        }
    }

    private var pathsOnHosts: [(key: String, path: String, isWritten: Bool)] {
        var paths: [(key: String, path: String?, isWritten: Bool)] = [
            ("spec.storage.dataDir", dataDirectory, true), ("spec.storage.walDir", walDirectory, true),
            ("spec.server.binary", installedBinary, false), ("spec.tls.peerCA.directory", peerCA.externalDirectory, false),
            ("spec.tls.clientCA.directory", clientCA.externalDirectory, false),
        ]
        for target in backup?.targets ?? [] {
            let key = "spec.backup.targets.\(target.name)"
            if case .directory(let path) = target.location { paths.append((key, path, true)) }
            paths += [(key + ".credentials", target.credentials, false), (key + ".trustedCA", target.trustedCA, false)]
        }
        return paths.compactMap { key, path, isWritten in path.map { (key, $0, isWritten) } }
    }
}
