// The folders of successive certificates, and the link to the one in use. A rename switches the link.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux
import Planner

package struct CertificateGenerations: HostedClusterComponent {
    let hosted: HostedCluster

    package func removeOld() {
        let directory = directories.configuration(cluster)
        hostState.fileErrors.reporting {
            let current = try FileSystem.linkTarget(directories.tls(cluster))
            for name in TLSGenerations.old(try FileSystem.namesIfExists(in: directory), current: current, now: now) {
                hostState.fileErrors.reporting { try remove("\(directory)/\(name)") }
            }
        }
    }

    /// Removes a member's keys and certificates that nothing uses any more.
    package func remove(_ directory: String) throws(GRPCStatus) {
        try perform { try FileSystem.removeTree(directory) }
    }

    /// Readers see the old files or the new ones, never half of each.
    package func activate(_ name: String, from next: String) throws(GRPCStatus) {
        try perform { try FileSystem.rename(next, to: "\(directories.configuration(cluster))/\(name)") }
        try hostState.pointLink(directories.tls(cluster), to: name)
    }

    /// The name contains the time of creation. Two attempts may fall in the same second, and contain the same certificates when
    /// others issue them.
    package func newGenerationName(_ serial: String) -> String {
        let made = TLSGenerations.made(hostState.linkTarget(directories.tls(cluster))) ?? 0
        let moment = HostState.unusedTimestamp(max(now, made + 1)) {
            ["\(directories.configuration(cluster))/\(TLSGenerations.name(made: $0, serial))"]
        }
        return TLSGenerations.name(made: moment, serial)
    }

    /// `covey status` takes the certificate that it shows to members from here.
    package func linkClientFiles() throws(GRPCStatus) {
        // Members that speak without TLS with clients are shown none.
        guard try hostState.exists(directories.tls(cluster) + "/client.crt") else { return }
        let directory = directories.configuration(cluster) + "/client"
        try perform { () throws(SystemError) in try FileSystem.makeDirectories(directory, mode: 0o750) }
        try hostState.chownToServer(directory)
        for (name, target) in [("ca.crt", "client-ca.crt"), ("client.crt", "client.crt"), ("client.key", "client.key")]
        where !FileSystem.isAccessible("\(directory)/\(name)") {
            try perform {
                try FileSystem.remove("\(directory)/\(name)")
                try FileSystem.makeSymbolicLink("\(directory)/\(name)", to: "../tls/\(target)")
            }
        }
    }

    package func chownAllToServer(_ directory: String) throws(GRPCStatus) {
        try hostState.chownToServer(directory)
        for name in ["server", "peer", "client"] {
            for ending in ["crt", "key"] where try hostState.exists("\(directory)/\(name).\(ending)") {
                try hostState.chownToServer("\(directory)/\(name).\(ending)")
            }
        }
    }
}
