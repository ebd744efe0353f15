// The versions that the binaries report. Clients and tools use the etcd version to learn what a server can do; `CompatibilityVersion` has
// the table.

package enum ReleaseVersion {
    /// Between releases, this is the next version with the suffix `-dev`.
    package static let covey = "0.2.0-dev"
    package static let etcd = "\(CompatibilityVersion.standard.release)"

    #if arch(x86_64)
        package static let architecture = "amd64"
    #elseif arch(arm64)
        package static let architecture = "arm64"
    #else
        package static let architecture = "unknown"
    #endif
}
