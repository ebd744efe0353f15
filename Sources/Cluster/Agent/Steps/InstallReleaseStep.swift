// Turns a program that was sent, or the host's own package, into a version slot. No member runs it yet.

import GRPC
import Host
import Inventory
import Operations
import Protobuf

extension AgentPB.InstallReleaseRequest: StepRequest {}

struct InstallReleaseStep: SynchronousStep {
    static let method = RPC.Agent.installRelease
    static let allowsCoordinators = true
    static func name(_ request: AgentPB.InstallReleaseRequest) -> String { "install" }

    private let request: AuthorizedRequest<AgentPB.InstallReleaseRequest>
    private let host: HostState
    private(set) var isChanged = false
    private var release = ""

    init(_ request: AuthorizedRequest<AgentPB.InstallReleaseRequest>, _ host: HostState) { (self.request, self.host) = (request, host) }

    static func check(
        _ request: AgentPB.InstallReleaseRequest, coordinatedBy file: InventoryWatcher.Content, _ host: HostState
    ) throws(GRPCStatus) {
        guard request.sha256.isEmpty else { throw host.denied("only operators may upload binaries") }
    }

    mutating func act() throws(GRPCStatus) -> String {
        let memberRelease = host.cluster(request.cluster).memberRelease
        let before = Set(try host.perform { try host.releases.all() }.map(\.name))
        let found =
            request.sha256.isEmpty
            ? try memberRelease.installPackage(request.header) : try memberRelease.installUpload(request.sha256, request.header)
        try host.perform { () throws(ReleaseError) in try host.releases.check(found) }
        try memberRelease.checkConfiguration(found)
        isChanged = !before.contains(found.name)
        release = found.name
        let by = found.signer.isEmpty ? "UNSIGNED" : found.origin == "package" ? "from the package" : "signed by \(found.signer)"
        return "\(found.name), \(by), SHA-256 \(found.manifest.sha256)"
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.InstallReleaseResponse {
        var response = AgentPB.InstallReleaseResponse()
        response.release = release
        response.isChanged = isChanged
        response.evidence = evidence
        return response
    }
}
