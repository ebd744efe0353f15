// The part of a member's metrics that may leave its host without authentication.

package enum PublicMemberMetrics {
    /// Families that name key prefixes, or describe how clients authenticate.
    private static let withheld = ["covey_prefix_", "covey_quota_", "covey_auth_", "covey_client_certificates", "etcd_debugging_auth_"]
        .map { Array($0.utf8) }

    package static func filter(_ page: [UInt8]) -> [UInt8] {
        var kept: [UInt8] = []
        for line in page.split(separator: 0x0a) {
            // The family's name follows `# HELP ` or `# TYPE `.
            let name = line.first == UInt8(ascii: "#") ? line.dropFirst(7) : line
            guard !withheld.contains(where: name.starts) else { continue }
            kept += line
            kept.append(0x0a)
        }
        return kept
    }
}
