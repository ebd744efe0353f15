// Chooses the directory of the releases on a systemd host (ADR 54).

import Inventory
import Linux

extension AgentPaths {
    /// A host that runs a release from /var/lib keeps that directory, so that a rollback finds it. /opt needs room for several.
    package func locatingReleases(of cluster: String) throws(SystemError) -> AgentPaths {
        guard root.isEmpty, try !FileSystem.linkTarget(self[cluster].binaryLink).hasPrefix(versions + "/"),
            try FileSystem.exists(InstallationLayout.releases)
        else { return self }
        var moved = self
        moved.releasesParent = InstallationLayout.releases
        if try FileSystem.linkTarget(self[cluster].binaryLink).hasPrefix(moved.versions + "/") { return moved }
        let mount = try MountTable(reading: MountTable.ofHost).mount(of: InstallationLayout.releases)
        let hasRoom = try FileSystem.volume(of: InstallationLayout.releases).freeBytes >= 400 << 20
        return hasRoom && mount?.options.isDisjoint(with: ["ro", "noexec"]) != false ? moved : self
    }
}
