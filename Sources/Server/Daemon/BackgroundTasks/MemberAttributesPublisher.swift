// Publishes the member's name and client URLs once it runs. This is repeated until the entry is applied. The member serves clients
// only after that, so that anybody who learns its address can use it.
//
// The entry's encoding depends on the releases that will read the log (`MembershipRequestEncoding`). The cluster version decides, once it
// is set. In a new cluster, or one with 3.4 members, the versions of all members are fetched.

import Compatibility
import GRPC
import Primitives
import Protobuf
import Replica
import StateMachine

package final class MemberAttributesPublisher {
    private static let pause: UInt64 = 500_000_000
    /// The polling interval. After `pollsMax` polls, an unreachable member is assumed to run a current release.
    private static let pollInterval: UInt64 = 50_000_000
    private static let pollsMax = 60
    /// Only one in this many polls fetches the members' versions. The others check whether the cluster version has been set.
    private static let pollsPerFetch = 4

    private let member: Replica
    private let name: String
    private let clientURLs: [String]
    private let versions: MemberVersionFetcher
    private let done: () -> Void
    private var polls = 0
    private var encoding: MembershipRequestEncoding?
    private var isDone = false

    package init(_ member: Replica, name: String, clientURLs: [String], done: @escaping () -> Void) {
        self.member = member
        self.name = name
        self.clientURLs = clientURLs
        self.done = done
        // Do not log unreachable members: during startup they may simply not be running yet.
        versions = MemberVersionFetcher(member) { _, _ in }
    }

    package func start() {
        guard !member.isStopped, !isDone else { return }
        guard let own = member.state.membership[member.identity.member] else { return retry(MemberAttributesPublisher.pause) }
        if own.name == name && own.clientURLs == clientURLs {
            isDone = true
            return done()
        }
        guard let encoding else { return chooseEncoding() }
        switch encoding {
        case .legacy:
            var wanted = own
            wanted.name = name
            wanted.clientURLs = clientURLs
            member.proposals.add(.normal, published) { V2RequestEntry.publish(requestID: $0, wanted).data }
        case .requests:
            let request = MembershipPB.ClusterMemberAttrSetRequest(
                memberID: own.id.rawValue, memberAttributes: .init(name: name, clientUrls: clientURLs))
            member.proposals.add(request, published)
        }
        // The proposal may get lost while there is no leader. Repeating it does no harm.
        retry(MemberAttributesPublisher.pause)
    }

    private var published: Reply { .body { [self] result in if case .success = result { start() } } }

    private func chooseEncoding() {
        let version = member.state.membership.version
        polls += 1
        guard polls < MemberAttributesPublisher.pollsMax else { return useEncoding(.requests) }
        if let version, version.supportsV3MembershipRequests { return useEncoding(.requests) }
        guard polls % MemberAttributesPublisher.pollsPerFetch == 1 else { return retry(MemberAttributesPublisher.pollInterval) }
        versions.fetch { [self] versions in
            guard let form = MembershipRequestEncoding.needed(cluster: member.state.membership.version, members: versions) else {
                return retry(MemberAttributesPublisher.pollInterval)
            }
            useEncoding(form)
        }
    }

    private func useEncoding(_ form: MembershipRequestEncoding) {
        self.encoding = form
        start()
    }

    private func retry(_ pause: UInt64) { member.loop.schedule(after: pause) { self.start() } }
}
