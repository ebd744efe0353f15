// Selects the binary with which the member is started next. The running one continues until it is restarted.

import AgentProtocol
import Host
import IO
import Inventory
import Linux
import Protobuf
import Rules

extension AgentPB.ActivateReleaseRequest: StepRequest {}

struct ActivateReleaseStep: SynchronousStep {
    static let method = RPC.Agent.activateRelease
    static let allowsAgents = true
    static func name(_ request: AgentPB.ActivateReleaseRequest) -> String { "activate" }

    private let request: AuthorizedRequest<AgentPB.ActivateReleaseRequest>
    let host: ManagedHost
    /// The path of the release's binary.
    private var target = ""

    init(_ request: AuthorizedRequest<AgentPB.ActivateReleaseRequest>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    /// Allows only what the record or the inventory file names.
    static func check(
        _ request: AgentPB.ActivateReleaseRequest, ofAgentApplying inventory: Inventory, _ host: ManagedHost
    ) throws(AgentError) {
        let machine = host.machine
        let release = try machine.perform { try host.memberRelease.releases.release(request.release) }
        let sha256 = release?.manifest.sha256
        let isNamed =
            if let recorded = try machine.record()?.release(for: inventory) {
                sha256 == recorded.sha256
            } else if inventory.installedBinary != nil {
                request.release.isEmpty
            } else if inventory.artifact.file == nil {
                sha256 != nil && sha256 == machine.packageDigest
            } else {
                // The binary must be signed, or named by its digest in the file on this very host. Only operators may accept an
                // unsigned one.
                release != nil && release?.origin == "upload" && (inventory.artifact.sha256 ?? sha256) == sha256
                    && (inventory.version ?? release?.manifest.version) == release?.manifest.version
                    && (release?.signer.isEmpty == false || inventory.artifact.sha256 != nil)
            }
        guard isNamed else { throw machine.denied("an agent may not activate the release \"\(request.release)\"") }
    }

    private var link: String { machine.paths.binaryLink }

    mutating func alreadyDone() throws(AgentError) -> String? {
        try machine.makeConfigurationDirectory()
        if request.release.isEmpty {
            guard machine.linkTarget(link).isEmpty else { return nil }
            // Another release may have been installed in the same place.
            try host.files.renderForRelease()
            return Self.package
        }
        guard let release = try machine.perform({ try host.memberRelease.releases.release(request.release) }) else {
            throw AgentError(.refused, "release \(request.release) is not installed on \(machine.name)")
        }
        try machine.perform { () throws(ReleaseError) in try host.memberRelease.releases.check(release) }
        target = host.memberRelease.releases.path(release)
        guard machine.linkTarget(link) == target else { return nil }
        // A crash may have come between the link and the unit.
        try host.files.renderForRelease()
        return request.release
    }

    func act() throws(AgentError) -> String {
        if let release = try machine.perform({ try host.memberRelease.releases.release(request.release) }) {
            try DataFormatSupport(machine).checkCanReadData(release)
        }
        let before = machine.linkTarget(link)
        let old = host.memberRelease.releaseName(before) ?? Self.package
        if !before.isEmpty { try machine.pointLink(machine.paths.previousBinaryLink, to: before) }
        machine.crashPoint("activate/kept")
        if request.release.isEmpty {
            try machine.perform { () throws(SystemError) in try machine.disk.remove(link) }
        } else {
            try machine.pointLink(link, to: target)
        }
        machine.crashPoint("activate/linked")
        try host.files.renderForRelease()
        guard !request.release.isEmpty else { return "\(old) -> \(Self.package)" }
        // The release is active whether or not old ones can be removed.
        let removed = machine.fileErrors.reporting(else: []) {
            try host.memberRelease.releases.clean(inUse: host.memberRelease.releasesInUse(), now: machine.now)
        }
        return "\(old) -> \(request.release)" + (removed.isEmpty ? "" : "; removed \(removed.joined(separator: ", "))")
    }

    private static let package = "the packaged binary"
}
