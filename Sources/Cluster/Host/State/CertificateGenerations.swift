// The folders of successive certificates, and the link to the one in use. A rename switches the link.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux
import Planner

package struct CertificateGenerations: ClusterPart {
    let hosted: HostedCluster

    package func removeOld() {
        let folder = folders.configuration(cluster)
        let current = keeper.linkTarget(folders.tls(cluster))
        for name in TLSGenerations.old(FileSystem.namesIfReadable(in: folder), current: current, now: now) {
            remove("\(folder)/\(name)")
        }
    }

    /// Removes a member's keys and certificates that nothing uses any more.
    package func remove(_ folder: String) {
        for name in FileSystem.namesIfReadable(in: folder) { unsafe unlink("\(folder)/\(name)") }
        unsafe rmdir(folder)
    }

    /// Readers see the old files or the new ones, never half of each.
    package func enter(_ name: String, from next: String) throws(GRPCStatus) {
        try keeper.check(unsafe rename(next, "\(folders.configuration(cluster))/\(name)"), "rename", next)
        try keeper.pointLink(folders.tls(cluster), to: name)
    }

    /// The name contains the time of creation. Two attempts may fall in the same second, and contain the same certificates when
    /// others issue them.
    package func new(_ serial: String) -> String {
        let made = TLSGenerations.made(keeper.linkTarget(folders.tls(cluster))) ?? 0
        let moment = HostKeeper.freeMoment(max(now, made + 1)) {
            ["\(folders.configuration(cluster))/\(TLSGenerations.name(made: $0, serial))"]
        }
        return TLSGenerations.name(made: moment, serial)
    }

    /// `covey status` takes the certificate that it shows to members from here.
    package func linkClientFiles() throws(GRPCStatus) {
        // Members that speak without TLS with clients are shown none.
        guard FileSystem.exists(folders.tls(cluster) + "/client.crt") else { return }
        let folder = folders.configuration(cluster) + "/client"
        try perform { () throws(SystemError) in try FileSystem.makeDirectories(folder, mode: 0o750) }
        try keeper.give(folder)
        for (name, target) in [("ca.crt", "client-ca.crt"), ("client.crt", "client.crt"), ("client.key", "client.key")]
        where !FileSystem.exists("\(folder)/\(name)") {
            unsafe unlink("\(folder)/\(name)")
            try keeper.check(unsafe symlink("../tls/\(target)", "\(folder)/\(name)"), "link", folder)
        }
    }

    package func giveAll(_ folder: String) throws(GRPCStatus) {
        try keeper.give(folder)
        for name in ["server", "peer", "client"] {
            for ending in ["crt", "key"] where FileSystem.exists("\(folder)/\(name).\(ending)") {
                try keeper.give("\(folder)/\(name).\(ending)")
            }
        }
    }
}
