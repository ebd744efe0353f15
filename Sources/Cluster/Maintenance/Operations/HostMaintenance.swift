// Takes one member's host out of service on an operator's request.

import AgentProtocol
import Inventory
import Protobuf
import Rules

/// `covey host drain`: stops the member until the next `covey apply`, and keeps the agents from replacing it.
package struct HostDrain: Procedure {
    package static let kind = "drain"

    package let arguments: [String]
    package let options: OperationOptions

    package init(_ arguments: [String], _ options: OperationOptions) { (self.arguments, self.options) = (arguments, options) }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        try await RollingRestart(arguments, options).proposeAbsence("while it is drained", coordinator, view, isResuming: isResuming)
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        arguments.map { host in
            Phase("drain \(host)", "its member is stopped, also after a reboot") {
                try await MemberRestarter(operation).prepareToStop(host)
                try await operation.commit { if !$0.drained.contains(host) { $0.drained.append(host) } }
                try await HostSteps(operation).stop([host])
            }
        }
    }
}

/// `covey host reboot`: holds the lock until the member is back.
package struct HostReboot: Procedure {
    package static let kind = "host-reboot"

    package let arguments: [String]
    package let options: OperationOptions

    package init(_ arguments: [String], _ options: OperationOptions) { (self.arguments, self.options) = (arguments, options) }

    package init(_ host: String, _ view: ClusterView, _ overrides: SafetyCheckOverrides) throws(OperationError) {
        guard let boot = view.agents[host]?.bootId, !boot.isEmpty else {
            let reason = view.agents[host] == nil ? view.unreachable[host] ?? "it is not a host" : "its agent does not use systemd"
            throw OperationError(.refused, text: "\(host) cannot be rebooted: \(reason)")
        }
        var options = OperationOptions(overrides)
        options.bootId = boot
        self.init([host], options)
    }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        try await RollingRestart(arguments, options).proposeAbsence("while it reboots", coordinator, view, isResuming: isResuming)
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        let (host, boot) = (arguments.first ?? "", options.bootId)
        let reboot = Phase("reboot \(host)", "it has booted") {
            if !operation.hasPassed("reboot") {
                try await MemberRestarter(operation).prepareToStop(host)
                do throws(OperationError) {
                    try await operation.step("reboot", on: host, RPC.Agent.reboot) { AgentPB.RebootRequest(header: $0, bootId: boot) }
                } catch {
                    throw error.cause == .stepRefused ? OperationError(.refused, text: error.text, cause: .rolledBack) : error
                }
                // With one or two voters, nothing can be committed until the host is back.
                if operation.voters.count > 2 { try await operation.pass("reboot") }
            }
            try await operation.wait(seconds: 1_800, "\(host) has not booted") {
                await operation.coordinator.reader.observe(.hosts, policy: .probe).agents[host].map { ![boot, ""].contains($0.bootId) }
                    == true
            }
        }
        let rejoin = Phase("rejoin \(host)", "its member has caught up") {
            try await MemberRestarter(operation).waitUntilRejoined(host, after: 0)
        }
        return operation.record.drained.contains(host) ? [reboot] : [reboot, rejoin]
    }
}

extension RollingRestart {
    /// Unlike a restart, this lasts longer than applications wait. `period` says how long.
    fileprivate func proposeAbsence(_ period: String, _ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool)
        async throws(OperationError) -> Proposal
    {
        var proposal = try await proposeStop(coordinator, view, isResuming: isResuming)
        if !isResuming, let host = arguments.first, let applications = Applications(view, now: coordinator.environment.runtime.now) {
            proposal.impact.losses += applications.losses(without: host, period)
        }
        return proposal
    }
}
