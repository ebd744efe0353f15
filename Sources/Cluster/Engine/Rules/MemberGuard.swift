// Decides whether this host's member may be started, stopped, removed or quarantined. Each decision follows from the signed record and the
// host's own data, so no coordinator, however mistaken, can make a host destroy a current member.

import AgentProtocol
import Formats

package struct MemberGuard {
    private let host: String
    private let system: any HostSystem

    package init(host: String, _ system: any HostSystem) { (self.host, self.system) = (host, system) }

    // MARK: The server

    /// Returns whether anything was done, and the resulting state.
    package func control(_ actions: [AgentPB.ControlRequest.Action], _ step: AuthorizedStep) throws(AgentError) -> AgentPB.StepResponse {
        let isCleared = step.record.allows(.quarantine(host: host)) && step.record.membership?.member(named: host) == nil
        if !step.caller.isOperator, !isCleared {
            let allowed: [AgentPB.ControlRequest.Action] = [.start, .restart, .enable, .unmask]
            guard actions.allSatisfy(allowed.contains), step.record.membership?.member(named: host) != nil else {
                throw AgentError(.denied, "\(host): an agent may only start the server of a member")
            }
            if actions.contains(.restart), try !system.needsRestart() {
                return AgentPB.StepResponse(evidence: "already running with the current settings")
            }
        }
        if actions.contains(.stop) || actions.contains(.restart) { try checkMayStop(step.record) }
        if actions.contains(.start) || actions.contains(.restart) { try checkMayStart(step.record) }
        for action in actions { try system.control(action) }
        let unit = try system.unit()
        return AgentPB.StepResponse(isChanged: true, evidence: "\(unit.active) (\(unit.sub))")
    }

    private func checkMayStop(_ record: ClusterRecord) throws(AgentError) {
        guard let membership = record.activeMembership, let member = membership.member(named: host), member.wasStarted, !member.isLeaving,
            membership.voters.count <= 2, !record.allows(.outage), record.owner(of: system.memberData(), on: host) == .currentMember,
            try system.unit().mainProcess > 0
        else { return }
        throw AgentError(.refused, "stopping \(host) would stop the quorum, which the operation's plan does not include")
    }

    /// A server starts only on its own data, and an established member never starts on an empty directory.
    private func checkMayStart(_ record: ClusterRecord) throws(AgentError) {
        guard let membership = record.membership, let member = membership.member(named: host) else {
            throw AgentError(.refused, "refusing to start the server: \(host) is not a member")
        }
        let data = system.memberData()
        switch data.state {
        case .absent where membership.state == .active && member.wasStarted:
            throw AgentError(.refused, "the data of \(host) (member \(member.id)) is missing")
        case .present where record.owner(of: data, on: host) != .currentMember:
            let owner = data.memberId == 0 ? "an unknown member" : "member \(hex16(data.memberId)) of cluster \(hex16(data.clusterId))"
            throw AgentError(
                .refused, "the data on \(host) belongs to \(owner); \(host) is member \(member.id) of cluster \(membership.clusterID)")
        case .absent, .present:
            if data.token != membership.token { try system.labelData(token: membership.token) }
        default:
            throw AgentError(.refused, "it is unknown whose data is on \(host): \(data.reason)")
        }
    }

    /// Starts a server that should have started with its host. Returns whether it did.
    package func startEnabledServer(_ record: ClusterRecord) throws(AgentError) -> Bool {
        let unit = try system.unit()
        guard unit.isEnabled, !unit.isMasked, ["inactive", "failed"].contains(unit.active), system.memberData().state == .present else {
            return false
        }
        try checkMayStart(record)
        try system.control(.start)
        return true
    }

    /// Stops and masks a server that the record has retired, and returns whether it did. Nothing follows from a record that merely lacks
    /// the member, and the data is kept.
    package func stopRetiredServer(_ record: ClusterRecord) throws(AgentError) -> Bool {
        let data = system.memberData()
        guard data.state == .present, record.owner(of: data, on: host) == .formerMember else { return false }
        let unit = try system.unit()
        guard unit.isEnabled || ["active", "activating"].contains(unit.active) else { return false }
        let result = "\(host) is no longer a member according to record \(record.sequence): its server is stopped and masked"
        // A retired server must stop even if the audit log cannot be written.
        try? system.audit(AuditEntry(step: "retire", phase: .intent, result: result))
        for action in [AgentPB.ControlRequest.Action.stop, .disable, .mask] { try system.control(action) }
        return true
    }

    // MARK: The data

    /// The data of a current member is left in place, so a repeated or late request is harmless.
    package func quarantine(reason: String, _ step: AuthorizedStep) throws(AgentError) -> AgentPB.StepResponse {
        guard step.caller.isOperator || step.record.allows(.quarantine(host: host)) else {
            throw AgentError(.denied, "\(host): an agent may quarantine data only on a host that is joining")
        }
        guard isPlainName(reason) else { throw AgentError(.invalidRequest, "\"\(reason.reported)\" is not a valid directory name") }
        let data = system.memberData()
        if data.state == .absent { return AgentPB.StepResponse(evidence: "there is no data") }
        guard data.state == .present else { throw AgentError(.refused, "it is unknown whose data is on \(host): \(data.reason)") }
        if step.record.owner(of: data, on: host) == .currentMember {
            return AgentPB.StepResponse(evidence: "the data belongs to the current member, and stays in place")
        }
        guard step.caller.isOperator || step.record.owner(of: data, on: host) == .formerMember else {
            throw AgentError(.denied, "only an operator may quarantine the data on \(host), which belongs to no known member")
        }
        guard step.record.allows(.quarantine(host: host)) else {
            throw AgentError(.refused, "\(host) has data, and the operation's plan does not include its quarantine")
        }
        let unit = try system.unit()
        guard ["inactive", "failed"].contains(unit.active) else {
            throw AgentError(.refused, "the server on \(host) is \(unit.active); stop it before its data is quarantined")
        }
        return AgentPB.StepResponse(isChanged: true, evidence: try system.quarantine(reason: reason, operation: step.operation.id))
    }

    /// Staged data may replace the member's only if the record has the new timeline, with this host as its member.
    package func checkMayActivate(token: String, _ step: AuthorizedStep) throws(AgentError) {
        guard let membership = step.record.activeMembership, membership.token == token, membership.member(named: host) != nil else {
            throw AgentError(.refused, "the cluster record does not have \(host) as a member of timeline \(token)")
        }
    }

    // MARK: The membership

    /// For a member that is about to move, while another one takes its address. No two may have the same URL.
    package static func temporaryPeerURL(of id: UInt64) -> String { "https://moving-\(hex16(id)).invalid:2380" }

    /// Checks a call before it is passed to the member. The call may be delayed beyond a takeover, so it must already have been decided in
    /// the record, or be harmless when it is late.
    package func check(_ request: AgentPB.ChangeClusterRequest, _ step: AuthorizedStep) throws(AgentError) {
        guard let membership = step.record.membership, step.record.owner(of: system.memberData(), on: host) == .currentMember else {
            throw AgentError(.refused, "\(host) has no member of the current timeline")
        }
        let member = membership.members.first { $0.memberID == request.memberId }
        let isAllowed: Bool
        switch request.action {
        case .addLearner: isAllowed = step.inventory.voters.contains { $0.peerURL == request.peerUrl }
        case .promote, .moveLeader: isAllowed = member?.isLeaving == false
        case .remove: isAllowed = member?.isLeaving ?? true && step.record.allows(.removeMember(name: "", id: request.memberId))
        case .updatePeerUrl where request.peerUrl == Self.temporaryPeerURL(of: request.memberId):
            let urls = [step.record.inventory.inventory, step.inventory].map { $0.hosts.first { $0.name == member?.name }?.peerURL }
            isAllowed = urls[0] != urls[1]
        case .updatePeerUrl: isAllowed = member?.peerURL == request.peerUrl
        case .testWrite: isAllowed = membership.state == .pending || membership.isClosed
        case .enableAuthentication: isAllowed = step.inventory.enablesAuthentication
        case .configureApplications: isAllowed = true
        case .raiseStorageFormat, .reconnectClients: isAllowed = step.caller.isOperator
        case .compact, .defragment, .clearNoSpace: isAllowed = step.operation.maintenance != nil
        default: throw AgentError(.invalidRequest, "unknown cluster change: \(request.action.rawValue)")
        }
        guard isAllowed, step.operation.maintenance?.calls.contains(request.action) != false else {
            throw AgentError(.refused, "\(host): the cluster record does not allow the step \(step.header.step)")
        }
    }
}
