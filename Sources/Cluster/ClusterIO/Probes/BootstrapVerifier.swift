// Checks that the members of a local cluster form the intended cluster: all report the same members and the same cluster ID. For a new
// cluster it also writes, reads and deletes a key through each member, and then compares their hashes.

import AgentAPI
import AgentProtocol
import Formats
import Inventory
import Operations
import Planner
import Primitives
import Protobuf

package struct BootstrapVerifier: Sendable {
    package struct Failure: Error, Equatable, CustomStringConvertible { package var description: String }

    package struct VerifiedCluster: Sendable, Equatable {
        /// In hexadecimal.
        package var clusterID: String
        /// In hexadecimal, by name.
        package var memberIDs: [String: String]
    }

    private let members: [MemberClient]
    private let ledger: Ledger

    package init(credentials: TLSCredentials, hosts: [Inventory.Host], ledger: Ledger) {
        members = hosts.map { MemberClient(host: $0, address: $0.address, credentials: credentials) }
        self.ledger = ledger
    }

    package func run(withCanary: Bool) async throws(Failure) -> VerifiedCluster {
        var verified: VerifiedCluster?
        for member in members {
            let seen = try await cluster(of: member)
            if let verified, verified != seen {
                throw Failure(
                    description: "\(member.host.name) reports a different cluster ID (\(seen.clusterID)) than the other members "
                        + "(\(verified.clusterID))")
            }
            verified = seen
        }
        guard let verified else { throw Failure(description: "there is no member to query") }
        if !ledger.clusterID.isEmpty && verified.clusterID != ledger.clusterID {
            throw Failure(description: "the members report cluster ID \(verified.clusterID), but ledger.json has \(ledger.clusterID)")
        }
        if withCanary {
            do throws(OperationError) { try await testWrites() } catch { throw Failure(description: error.text) }
        }
        return verified
    }

    /// Retries for up to ten seconds, because a new cluster may still be electing its leader.
    private func healthyReport(of member: MemberClient) async -> AgentPB.MemberReport {
        let end = ContinuousClock.now + .seconds(10)
        while true {
            let report = await member.probe(isDetailed: true)
            if !report.members.isEmpty || report.state == .down || ContinuousClock.now >= end { return report }
            try? await Task.sleep(for: .milliseconds(100))  // cancellation only shortens the pause
        }
    }

    private func cluster(of member: MemberClient) async throws(Failure) -> VerifiedCluster {
        let (name, report) = (member.host.name, await healthyReport(of: member))
        guard !report.members.isEmpty else {
            throw Failure(description: "\(name) does not list the members; it is \(MemberView(report).health.text)")
        }
        func text(_ list: [(name: String, url: String)]) -> String {
            list.map { "\($0.name.isEmpty ? "(not started)" : $0.name)=\($0.url)" }.sorted().joined(separator: ",")
        }
        let (listed, expected) = (text(report.members.map { ($0.name, $0.peerUrl) }), text(ledger.members.map { ($0.name, $0.peerURL) }))
        guard listed == expected else { throw Failure(description: "\(name) lists the members \(listed), but ledger.json has \(expected)") }
        return VerifiedCluster(
            clusterID: hex16(report.clusterId), memberIDs: Dictionary(report.members.map { ($0.name, hex16($0.id)) }) { first, _ in first })
    }

    private func testWrites() async throws(OperationError) {
        for member in members { try await member.perform(AgentPB.ChangeClusterRequest(action: .testWrite)) }
        var first: (name: String, revision: Int64, hash: UInt32)?
        for member in members {
            // After the probe's linearizable read, the member has applied the revision that the first member reported.
            let report = await healthyReport(of: member)
            let revision = first?.revision ?? report.revision
            let hash = try await member.hash(revision: revision).hash
            if let first, first.hash != hash {
                throw OperationError(text: "the data of \(first.name) and \(member.host.name) differs at revision \(revision)")
            }
            first = first ?? (member.host.name, revision, hash)
        }
    }
}
