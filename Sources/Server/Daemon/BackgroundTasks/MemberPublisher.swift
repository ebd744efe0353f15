// Publishes the member's name and client URLs once it runs. This is repeated until the entry is applied. The member serves clients
// only after that, so that anybody who learns its address can use it.
//
// The entry's encoding depends on the releases that will read the log (`MembershipEncoding`). The cluster version decides, once it is set.
// In a new cluster, or one with 3.4 members, the versions of all members are fetched.

import Compatibility
import GRPC
import Primitives
import Protobuf
import Replica
import StateMachine

package final class MemberPublisher {
    private static let pause: UInt64 = 500_000_000
    /// The polling interval. After `pollsMax` polls, an unreachable member is assumed to run a current release.
    private static let pollInterval: UInt64 = 50_000_000
    private static let pollsMax = 60
    /// Only one in this many polls fetches the members' versions. The others check whether the cluster version has been set.
    private static let pollsPerFetch = 4

    private let member: ReplicaServer
    private let name: String
    private let clientURLs: [String]
    private let versions: MemberVersions
    private let done: () -> Void
    private var polls = 0
    private var form: MembershipEncoding?
    private var isDone = false

    package init(_ member: ReplicaServer, name: String, clientURLs: [String], done: @escaping () -> Void) {
        self.member = member
        self.name = name
        self.clientURLs = clientURLs
        self.done = done
        // Do not log unreachable members: during startup they may simply not be running yet.
        versions = MemberVersions(member) { _, _ in }
    }

    package func start() {
        guard !member.isStopped, !isDone else { return }
        guard let own = member.state.membership[member.identity.member] else { return again(MemberPublisher.pause) }
        if own.name == name && own.clientURLs == clientURLs {
            isDone = true
            return done()
        }
        guard let form else { return chooseForm() }
        switch form {
        case .legacy:
            var wanted = own
            wanted.name = name
            wanted.clientURLs = clientURLs
            member.propose(LegacyEntry.publish(requestID: member.registerID(published), wanted))
        case .requests:
            let request = MembershipPB.ClusterMemberAttrSetRequest(
                memberID: own.id.rawValue, memberAttributes: .init(name: name, clientUrls: clientURLs))
            member.propose(request, published)
        }
        // The proposal may get lost while there is no leader. Repeating it does no harm.
        again(MemberPublisher.pause)
    }

    private var published: Reply { .body { [self] result in if case .success = result { start() } } }

    private func chooseForm() {
        let version = member.state.membership.version
        polls += 1
        guard polls < MemberPublisher.pollsMax else { return settle(.requests) }
        if let version, version.knowsMembershipRequests { return settle(.requests) }
        guard polls % MemberPublisher.pollsPerFetch == 1 else { return again(MemberPublisher.pollInterval) }
        versions.fetch { [self] versions in
            guard let form = MembershipEncoding.needed(cluster: member.state.membership.version, members: versions) else {
                return again(MemberPublisher.pollInterval)
            }
            settle(form)
        }
    }

    private func settle(_ form: MembershipEncoding) {
        self.form = form
        start()
    }

    private func again(_ pause: UInt64) { member.loop.schedule(after: pause) { self.start() } }
}
