// Selects the program with which the member is started next. The running one continues until it is restarted.

import GRPC
import Glibc
import Host
import Inventory
import Linux
import Operations
import Protobuf

extension AgentPB.ActivateReleaseRequest: StepRequest {}

struct ActivateReleaseStep: SynchronousStep {
    static let method = RPC.Agent.activateRelease
    static let allowsCoordinators = true
    static func name(_ request: AgentPB.ActivateReleaseRequest) -> String { "activate" }

    private let request: AuthorizedRequest<AgentPB.ActivateReleaseRequest>
    private let host: HostState
    private let hosted: HostedCluster
    /// The program in the slot.
    private var target = ""

    init(_ request: AuthorizedRequest<AgentPB.ActivateReleaseRequest>, _ host: HostState) {
        (self.request, self.host, hosted) = (request, host, host.cluster(request.cluster))
    }

    /// Allows only what the inventory file names.
    static func check(
        _ request: AgentPB.ActivateReleaseRequest, coordinatedBy file: InventoryWatcher.Content, _ host: HostState
    ) throws(GRPCStatus) {
        let inventory = file.inventory
        let release = try host.perform { try host.releases.release(request.release) }
        let sha256 = release?.manifest.sha256
        let isNamed =
            if inventory.installedBinary != nil {
                request.release.isEmpty
            } else if inventory.artifact.file == nil {
                sha256 != nil && sha256 == host.packageDigest.of(host.packagedBinary)
            } else {
                // The program must be signed, or named by its digest in the file on this very host. Only operators may accept an
                // unsigned one.
                release != nil && release?.origin == "upload" && (inventory.artifact.sha256 ?? sha256) == sha256
                    && (inventory.version ?? release?.manifest.version) == release?.manifest.version
                    && (release?.signer.isEmpty == false || inventory.artifact.sha256 != nil)
            }
        guard isNamed else { throw host.denied("an agent may not activate the release \"\(request.release)\"") }
    }

    private var link: String { host.directories.binaryLink(request.cluster) }

    mutating func alreadyDone() throws(GRPCStatus) -> String? {
        try hosted.files.makeDirectory()
        if request.release.isEmpty {
            guard host.linkTarget(link).isEmpty else { return nil }
            // Another release may have been installed in the same place.
            try hosted.files.renderForRelease()
            return Self.package
        }
        guard let release = try host.perform({ try host.releases.release(request.release) }) else {
            throw GRPCStatus(.failedPrecondition, "release \(request.release) is not installed on \(host.host.name)")
        }
        try host.perform { () throws(ReleaseError) in try host.releases.check(release) }
        target = host.releases.path(release)
        guard host.linkTarget(link) == target else { return nil }
        // A crash may have come between the link and the unit.
        try hosted.files.renderForRelease()
        return request.release
    }

    func act() throws(GRPCStatus) -> String {
        let before = host.linkTarget(link)
        let old = hosted.memberRelease.releaseName(before) ?? Self.package
        if !before.isEmpty { try host.pointLink(host.directories.previousBinaryLink(request.cluster), to: before) }
        host.crashPoint("activate/kept")
        if request.release.isEmpty {
            try host.perform { () throws(SystemError) in try FileSystem.removeDurably(link) }
        } else {
            try host.pointLink(link, to: target)
        }
        host.crashPoint("activate/linked")
        try hosted.files.renderForRelease()
        guard !request.release.isEmpty else { return "\(old) -> \(Self.package)" }
        // The release is active whether or not old ones can be removed.
        let removed = host.fileErrors.reporting(else: []) {
            try host.releases.clean(inUse: hosted.memberRelease.releasesInUse(), now: host.now)
        }
        return "\(old) -> \(request.release)" + (removed.isEmpty ? "" : "; removed \(removed.joined(separator: ", "))")
    }

    private static let package = "the packaged binary"
}
