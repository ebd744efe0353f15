// Which data formats the releases on a host can read. The agent may be newer than the release that its member runs or can roll back to.

import Formats
import IO
import Inventory
import JSON
import Linux
import Primitives
import Rules

package struct DataFormatSupport: Sendable {
    /// Every supported release reads this format. Those that read later ones accept them in `covey util --data-format`.
    private static let baseline = DataFormat.checksums

    private let host: String
    private let store: ReleaseStore
    private let environment: HostEnvironment
    private let formatFile: String
    /// The active release, then the rollback target and the record's releases.
    private let selected: [String?]

    package init(_ machine: Machine) {
        let selector = MemberReleaseSelector(machine)
        host = machine.name
        store = selector.releases
        environment = machine.environment
        formatFile = machine.paths.data(machine.inventory) + "/member/covey.json"
        selected = [selector.activeRelease(), selector.previousRelease()] + (machine.knownRecord?.releases.map(\.directoryName) ?? [])
    }

    /// Nil if the member's data is missing, damaged or etcd's.
    private var current: Int? {
        // The server's user owns the file. Opening a FIFO, which has no size, would block the agent.
        guard let status = bestEffort({ try environment.disk.status(formatFile, followingLinks: false) }), status.size > 0 else {
            return nil
        }
        return bestEffort { try JSONValue(parsing: environment.disk.read(formatFile, bytesMax: 4_096)) }?["format"]?.int64.map { Int($0) }
    }

    /// The newest format that the active release, the rollback target and the inventory's artifact can all read. It does not exceed the
    /// format of the data that is replaced, because other hosts may have other rollback targets. Blocks.
    func formatForNewData(_ inventory: Inventory?) throws(ReleaseError) -> Int {
        let releases = try store.all().filter { $0.manifest.engine == "covey" }
        let keepsActiveRelease = releases.contains { $0.name == selected[0] }
        let readers = releases.filter { release in
            if selected.contains(release.name) { return true }
            // The artifact is installed, but not active yet. Without a digest or version, it may be any release.
            guard !keepsActiveRelease, let inventory, inventory.artifact.file != nil else { return false }
            return [nil, release.manifest.sha256].contains(inventory.artifact.sha256)
                && [nil, release.manifest.version].contains(inventory.version)
        }
        let candidates = stride(from: min(current ?? .max, DataFormat.newest.rawValue), to: Self.baseline.rawValue, by: -1)
        return candidates.first { format in readers.allSatisfy { ask($0, about: format).succeeded } } ?? Self.baseline.rawValue
    }

    /// Refuses a release that would not start on the member's data.
    package func checkCanReadData(_ release: InstalledRelease) throws(AgentError) {
        guard release.manifest.engine == "covey", let format = current, format > Self.baseline.rawValue else { return }
        // Other failures say nothing about the format, and must not prevent a rollback.
        guard case let response = ask(release, about: format), !response.succeeded, response.output.contains("--data-format") else {
            return
        }
        throw AgentError(
            .refused,
            "release \(release.name) cannot read the data on \(host), which has format \(format), so the member keeps its release")
    }

    private func ask(_ release: InstalledRelease, about format: Int) -> OfflineToolRunner.Response {
        environment.programs.runOfflineTool(store.path(release), ["import", "--data-format=\(format)", "--help"], writing: [], as: nil)
    }
}
