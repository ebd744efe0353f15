// Starts and stops the server of this host's member, sets whether it may be started at all, and pauses or resumes operations.

import Crypto
import GRPC
import Glibc
import Host
import Linux
import Protobuf

extension AgentPB.ControlRequest: StepRequest {}

struct ControlServerStep: SynchronousStep {
    static let method = RPC.Agent.control
    static let allowsCoordinators = true
    static func name(_ request: AgentPB.ControlRequest) -> String { request.actions.map(actionName).joined(separator: "+") }

    private let request: AuthorizedRequest<AgentPB.ControlRequest>
    private let host: HostState
    private let hosted: HostedCluster

    init(_ request: AuthorizedRequest<AgentPB.ControlRequest>, _ host: HostState) {
        (self.request, self.host, hosted) = (request, host, host.cluster(request.cluster))
    }

    static func check(
        _ request: AgentPB.ControlRequest, coordinatedBy file: InventoryWatcher.Content, _ host: HostState
    ) throws(GRPCStatus) {
        for action in request.actions where ![.start, .restart, .enable, .unmask].contains(action) {
            throw host.denied("an agent may not \(actionName(action)) a server")
        }
        guard request.actions.contains(.unmask) else { return }
        guard try host.ledger(file.inventory.name)?.members.contains(where: { $0.name == host.host.name }) == true else {
            throw host.denied("this host is not a member, so its server stays masked")
        }
    }

    /// An operator's order to restart is always carried out.
    func alreadyDone() throws(GRPCStatus) -> String? {
        guard request.isFromCoordinator, request.actions.contains(.restart) else { return nil }
        let unit = try state()
        let isNeeded =
            hosted.server.needsRestart(unit, try hosted.files.desiredFiles()) || hosted.memberRelease.needsRestartForRelease(unit)
        return isNeeded ? nil : "already running with the current settings"
    }

    func act() throws(GRPCStatus) -> String {
        for action in request.actions { try apply(action) }
        let state = try state()
        return "\(state.active) (\(state.sub))"
    }

    private func state() throws(GRPCStatus) -> AgentPB.UnitState {
        try host.perform { () throws(SupervisorError) in try host.backend.state(request.cluster) }
    }

    private func apply(_ action: AgentPB.ControlRequest.Action) throws(GRPCStatus) {
        let (cluster, backend) = (request.cluster, host.backend)
        let pauseFile = host.directories.records(cluster) + "/paused"
        switch action {
        case .start, .restart:
            try hosted.data.verifyIdentity()
            try hosted.memberRelease.verifyActiveBinary()
            try host.perform { () throws(SupervisorError) in
                if try backend.needsReload(cluster) { try backend.reload() }
                if action == .start { try backend.start(cluster) } else { try backend.restart(cluster) }
            }
            try hosted.memberRelease.recordStartedRelease()
        case .stop: try host.perform { () throws(SupervisorError) in try backend.stop(cluster) }
        case .enable, .disable: try host.perform { () throws(SupervisorError) in try backend.setEnabled(cluster, action == .enable) }
        case .mask, .unmask: try host.perform { () throws(SupervisorError) in try backend.setMasked(cluster, action == .mask) }
        case .pause:
            let text = request.reason.isEmpty ? "no reason given" : request.reason
            try host.perform { () throws(SystemError) in try FileSystem.write(Array(text.utf8), to: pauseFile, mode: 0o600) }
        case .resume: try host.perform { try FileSystem.remove(pauseFile) }
        default: throw GRPCStatus(.invalidArgument, "unknown service action: \(action.rawValue)")
        }
    }

    static func actionName(_ action: AgentPB.ControlRequest.Action) -> String {
        switch action {
        case .start: "start"
        case .stop: "stop"
        case .restart: "restart"
        case .enable: "enable"
        case .disable: "disable"
        case .mask: "mask"
        case .unmask: "unmask"
        case .pause: "pause"
        case .resume: "resume"
        default: "verb-\(action.rawValue)"
        }
    }
}
