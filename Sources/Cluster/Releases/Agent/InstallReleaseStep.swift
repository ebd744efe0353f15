// Installs a release from an uploaded binary or from the host's package, without activating it.

import AgentProtocol
import Host
import IO
import Inventory
import Protobuf
import Rules

extension AgentPB.InstallReleaseRequest: StepRequest {}

struct InstallReleaseStep: SynchronousStep {
    static let method = RPC.Agent.installRelease
    static let allowsAgents = true
    static func name(_ request: AgentPB.InstallReleaseRequest) -> String { "install" }

    private let request: AuthorizedRequest<AgentPB.InstallReleaseRequest>
    let host: ManagedHost
    private(set) var isChanged = false
    private var release = ""

    init(_ request: AuthorizedRequest<AgentPB.InstallReleaseRequest>, _ host: ManagedHost) { (self.request, self.host) = (request, host) }

    static func check(
        _ request: AgentPB.InstallReleaseRequest, ofAgentApplying inventory: Inventory, _ host: ManagedHost
    ) throws(AgentError) {
        if !request.sha256.isEmpty { try host.memberRelease.checkIsRecorded(sha256: request.sha256) }
    }

    mutating func act() throws(AgentError) -> String {
        let memberRelease = host.memberRelease
        let before = Set(try machine.perform { try host.memberRelease.releases.all() }.filter(\.problem.isEmpty).map(\.name))
        let found =
            request.sha256.isEmpty
            ? try memberRelease.installPackage(request.inventory) : try memberRelease.installUpload(request.sha256, request.inventory)
        try machine.perform { () throws(ReleaseError) in try host.memberRelease.releases.check(found) }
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
