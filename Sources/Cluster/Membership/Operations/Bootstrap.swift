// The phases that create a cluster on empty hosts. Until the membership is active, clients are not admitted and everything can be undone.

import Advice
import AgentProtocol
import Formats
import Inventory
import Protobuf
import Rules

struct Bootstrap: Sendable {
    private let operation: OpenOperation
    private var hosts: HostSteps { HostSteps(operation) }

    init(_ operation: OpenOperation) { self.operation = operation }

    static func newToken(_ cluster: String, _ runtime: any Runtime) -> String { "\(cluster.prefix(46))-\(hex16(runtime.random()))" }

    /// `token` is that of the unfinished bootstrap to continue.
    func phases(continuing token: String?) -> [Phase] {
        let inventory = operation.inventory
        let (names, began) = (inventory.voters.map(\.name), operation.runtime.monotonic)
        let token = token ?? Self.newToken(inventory.name, operation.runtime)
        let certificates =
            CARole.inUse(inventory).isEmpty ? "none (TLS is disabled)" : "keys generated on the hosts, certificates issued for their names"
        return [
            .unlisted {
                try await SafetyChecker(operation).compareHosts(names, inventory)
                // When the bootstrap is resumed, members may already listen on the ports.
                guard operation.record.membership == nil else { return }
                try await operation.coordinator.checkCanStartMembers(on: names, inventory)
                try await requireConnectivity(members: [], joining: inventory.voters, else: .refused)
            },
            Phase("release", "release installed on each host") { try await ReleaseDistributor(operation).stage(names) },
            Phase("record", "pending on \(names.count) hosts, token \(token)") {
                try await operation.commit { record in
                    record.membership = record.membership ?? .pending(inventory, token: token)
                    record.setRelease(nil, under: inventory, isRollback: false)
                }
            },
            Phase("certificates", certificates) {
                let provisioner = CertificateProvisioner(operation)
                let spares = inventory.hosts.filter { $0.role == .spare }.map(\.name)
                if !spares.isEmpty { try await provisioner.revokeCertificatesOfFormerMachines(spares, await operation.observe(.hosts)) }
                try await provisioner.provision(names)
            },
            Phase("configuration", "a new cluster of \(names.joined(separator: ", "))") {
                try await ReleaseDistributor(operation).stageAndActivate(names)
                try await hosts.render(names)
            },
            Phase("start", "\(names.count) members") { try await hosts.start(names) },
            Phase("verify", "members agree on membership, accept writes and have equal hashes; all TLS handshakes succeed") {
                _ = try await identify(names)
                try await testWrites(names)
                operation.console.log("first write acknowledged by a quorum \(operation.runtime.elapsed(since: began)) after apply began")
                try await requireConnectivity(members: inventory.voters, joining: [], else: .stopped)
            },
            Phase("commit", "membership active on all hosts; initial-cluster-state set to existing") {
                try await activate(.pending(inventory, token: token))
                try await hosts.publish()
            },
        ]
    }

    /// Commits `membership` with the IDs that its members report.
    func activate(_ membership: Ledger) async throws(OperationError) {
        var membership = membership
        let (cluster, ids) = try await identify(membership.members.map(\.name))
        membership.state = .active
        membership.clusterID = hex16(cluster)
        membership.bootstrapped = try await hosts.startOfTimeline(on: membership.members[0].name)
        for (name, id) in ids { membership.update(name) { ($0.id, $0.wasStarted) = (hex16(id), true) } }
        try await operation.commit { [membership] record in
            record.membership = membership
            record.operation?.completed.append(AgentPB.Operation.creationCheckpoint)
        }
    }

    /// Waits until the members on these hosts are healthy and connected, and all report one cluster that consists of exactly themselves.
    /// `acceptsNewIDs`: the record may have other IDs for them.
    func identify(_ names: [String], acceptsNewIDs: Bool = false) async throws(OperationError) -> (
        cluster: UInt64, members: [String: UInt64]
    ) {
        var view = ClusterView()
        func ids() -> [String: UInt64] { view.members.compactMapValues { $0.facts?.memberID } }
        do throws(OperationError) {
            try await operation.wait(seconds: 60, "not all members are healthy", of: names.count == 1 ? names[0] : nil) {
                view = await operation.coordinator.reader.probeMembers(names, isDetailed: true)
                if acceptsNewIDs { view.members.merge(view.unrecordedServers) { $1 } }
                return view.workingGroup(among: Array(ids().values)).count == names.count
                    || view.members.values.contains(where: \.isLoginRefused)
            }
        } catch var error {
            if error.cause != .fenced { error.text += await diagnose(view).map { "\n  " + $0 }.joined() }
            throw error
        }
        if let name = names.first(where: { view.members[$0]?.isLoginRefused == true }) {
            throw OperationError(
                .stopped,
                text: "authentication is on, and the agent on \(name) cannot log in. \(MemberView.loginAdvice(operation.inventory.name))")
        }
        let expected = Set(
            operation.inventory.hosts.filter { names.contains($0.name) }.map { "\(hex16(ids()[$0.name] ?? 0))=\($0.peerURL)" })
        let clusters = Set(view.members.values.compactMap(\.facts?.clusterID))
        guard clusters.count == 1, let cluster = clusters.first else {
            throw OperationError(.stopped, text: "the members report different cluster IDs")
        }
        for name in names {
            let listed = Set((view.members[name]?.members ?? []).map { "\(hex16($0.id))=\($0.peerUrl.reported)" })
            guard listed != expected else { continue }
            throw OperationError(
                .stopped,
                text: "\(name) lists the members \(listed.sorted().joined(separator: ",")), not \(expected.sorted().joined(separator: ","))"
            )
        }
        return (cluster, ids())
    }

    /// Why the members in `view` do not form a cluster: how those that are down have ended, and what the others cannot reach.
    private func diagnose(_ view: ClusterView) async -> [String] {
        var lines: [String] = []
        var running: Set<String> = []
        for (name, member) in view.members.sorted(by: { $0.key < $1.key }) {
            switch member.health {
            case .down(let reason):
                let failure = await operation.unit(of: name)?.failure.reported ?? ""
                lines.append("\(name): " + (failure.isEmpty ? reason : "its server has stopped (\(failure))"))
            case .unknown(let reason): lines.append("\(name): \(reason)")
            case .unhealthy(let reason):
                lines.append("\(name): \(reason)")
                running.insert(name)
            default: running.insert(name)
            }
        }
        let hosts = operation.inventory.hosts.filter { running.contains($0.name) }
        let prober = ConnectivityProber(operation.agents, operation.inventory)
        // A member does not respond on its client port until there is a quorum.
        return lines + (await prober.peerProblems(from: hosts.map(\.name), to: hosts))
    }

    /// Writes through each member, and compares their data.
    func testWrites(_ names: [String]) async throws(OperationError) {
        for name in names {
            var failure: OperationError?
            for _ in 0..<10 {
                do throws(OperationError) {
                    try await HostSteps(operation).changeCluster(.testWrite, "test-write", on: name)
                    failure = nil
                    break
                } catch {
                    failure = error
                    if error.cause == .fenced { break }
                    try await operation.runtime.pause(.seconds(1), before: "the test write")
                }
            }
            if let failure { throw OperationError(.stopped, text: "no write was acknowledged: \(failure.text)") }
        }
        let (revision, hashes) = await SafetyChecker(operation).hashes(of: names)
        guard hashes.count == names.count, Set(hashes.values.map(\.value)).count == 1 else {
            throw OperationError(
                .stopped, text: "the data of \(names.joined(separator: ", ")) differs at revision \(revision), or cannot be compared")
        }
    }

    private func requireConnectivity(members: [Inventory.Host], joining: [Inventory.Host], else kind: OperationError.Kind)
        async throws(OperationError)
    {
        let check = SafetyCheck.certificates.rawValue
        let connectivity = await ConnectivityProber(operation.agents, operation.inventory).connectivity(members: members, joining: joining)
        guard !connectivity.failures.isEmpty, !operation.overrides.checks.contains(check) else { return }
        throw OperationError(
            kind,
            text:
                "\(check): \(connectivity.messages.joined(separator: "; "))\n\(SafetyFacts.Connectivity.remedy) "
                + "\(Remedy.show(.preflight))\n"
                + "To override this check at your own risk: --override \(check) --reason TEXT")
    }
}

extension Impact {
    /// Of ending the current timeline, and any that compete with it, and of quarantining the data on `hosts`.
    static func endingTimelines(_ view: ClusterView, clearing hosts: [String]) -> Impact {
        let tokens = (view.ledger.map { [$0.token] } ?? []) + view.forks.map(\.token)
        let withData = hosts.filter { view.agents[$0]?.isProvenEmpty == false }
        let outage: [Loss] = view.record?.activeMembership == nil ? [] : [.outage]
        return Impact(losses: outage + tokens.map { .endTimeline(token: $0) } + withData.map { .quarantine(host: $0) })
    }
}

extension AgentPB.Operation {
    fileprivate static let creationCheckpoint = "create"

    /// Whether it has bootstrapped or adopted the cluster.
    package var hasCreatedCluster: Bool { completed.contains(Self.creationCheckpoint) }
}
