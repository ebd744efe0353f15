// Validates the cluster with the other members before a new member writes anything. A new cluster must not exist already. An existing one
// must list this member with exactly the URLs in --initial-cluster.

import CLI
import Compatibility
import Formats
import JSON
import Linux
import Primitives
import RaftTransport
import StateMachine

/// The cluster as reported by another member.
struct RemoteClusterInfo {
    var id: ClusterID
    var members: [MemberRecord]
    var dataFormat: DataFormat
}

final class JoinValidator {
    struct Failure: Error, CustomStringConvertible { var description: String }

    private let loop: EventLoop
    private let transport: PeerTransport
    private let configuration: ServerConfiguration
    private let cluster: CLI.InitialCluster
    private let log: (String, [(String, String)]) -> Void
    /// The members of the cluster to join, with their current URLs. Replaying the log may pass through older URLs first.
    private(set) var members: [MemberRecord] = []
    /// The highest cluster version that any member reported.
    private(set) var version: ClusterVersion?
    /// The format of the member that responded.
    private(set) var dataFormat = DataFormat.newest
    private var hasTimedOut = false

    init(
        _ loop: EventLoop, _ transport: PeerTransport, _ configuration: ServerConfiguration, _ cluster: CLI.InitialCluster,
        log: @escaping (String, [(String, String)]) -> Void
    ) {
        self.loop = loop
        self.transport = transport
        self.configuration = configuration
        self.cluster = cluster
        self.log = log
    }

    private var otherURLs: [String] {
        cluster.members.filter { $0.name != configuration.name }.flatMap { $0.urls.map(\.description) }.sorted()
    }

    /// Fetches the member list from each other member in sequence, until `isEnough` returns true.
    private func fetch(
        timeout: UInt64, until isEnough: @escaping (RemoteClusterInfo) -> Bool, then done: @escaping () -> Void
    ) {
        var urls = otherURLs
        func next() {
            guard !urls.isEmpty else { return done() }
            let url = urls.removeFirst()
            transport.fetch(PeerRequest([url], "/members?data-format=true", timeout: timeout)) { [self] result in
                guard case .success(let response) = result, let remote = JoinValidator.remote(response) else {
                    if case .failure(let failure) = result {
                        hasTimedOut = hasTimedOut || failure.isTimeout
                        log("failed to get cluster response", [("peer-url", url), ("error", "\(failure)")])
                    }
                    return next()
                }
                if isEnough(remote) { done() } else { next() }
            }
        }
        next()
    }

    static func remote(_ response: PeerResponse) -> RemoteClusterInfo? {
        guard response.status == 200, let text = response.cluster, let id = UInt64(text, radix: 16),
            let list = try? JSONValue(parsing: response.body), case .array(let items) = list
        else { return nil }
        let members = items.compactMap { MemberRecord(json: Bytes($0.text().utf8)) }
        guard members.count == items.count, !members.isEmpty else { return nil }
        // A member that reports no format may run the last release of Covey without compression.
        let format = response.dataFormat.map { DataFormat(rawValue: $0) ?? .newest } ?? .checksums
        return RemoteClusterInfo(id: ClusterID(id), members: members, dataFormat: format)
    }

    /// Returns a failure if the cluster shows that this member has run before. It has then lost its log and its votes, and voting again in
    /// the same term could elect a leader that lacks acknowledged data.
    private static func startedBefore(_ own: MemberID, _ remote: RemoteClusterInfo) -> Failure? {
        guard let known = remote.members.first(where: { $0.id == own }), !known.clientURLs.isEmpty else { return nil }
        return Failure(
            description: "member \(own) has already been bootstrapped and its data is gone; "
                + "remove it from the cluster and add it again to get a new identity")
    }

    /// For a new cluster, checks that this member has never been started before.
    func checkNew(own: MemberID, _ done: @escaping (Failure?) -> Void) {
        guard !otherURLs.isEmpty else { return done(nil) }
        var failure: Failure?
        fetch(timeout: 1_000_000_000) { remote in
            failure = JoinValidator.startedBefore(own, remote)
            return true
        } then: {
            done(failure)
        }
    }

    /// Determines this member's ID and the cluster ID by querying the members of an existing cluster.
    func join(_ done: @escaping (Result<WALMemberIdentity, Failure>) -> Void) {
        join(since: Linux.Clock.monotonic(), done)
    }

    /// A lagging member may not know of this one yet, so every member is queried repeatedly before a mismatch is reported.
    private func join(since start: UInt64, _ done: @escaping (Result<WALMemberIdentity, Failure>) -> Void) {
        var misfit: Failure?
        var found: (RemoteClusterInfo, MemberID)?
        fetch(timeout: 10_000_000_000) { [self] remote in
            switch identify(remote) {
            case .success(let own): found = (remote, own)
            case .failure(let failure): misfit = misfit ?? failure
            }
            return found != nil
        } then: { [self] in
            if let (remote, own) = found {
                if let failure = JoinValidator.startedBefore(own, remote) { return done(.failure(failure)) }
                (members, dataFormat) = (remote.members, remote.dataFormat)
                return checkVersions(remote, own) { failure in
                    if let failure { return done(.failure(failure)) }
                    done(.success(WALMemberIdentity(member: own, cluster: remote.id)))
                }
            }
            let timeout = hasTimedOut ? Self.timeoutOfSlowNetwork : misfit == nil ? 0 : Self.timeout
            guard Linux.Clock.monotonic() < start + timeout else {
                let silence = "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
                return done(.failure(misfit ?? Failure(description: silence)))
            }
            loop.schedule(after: Self.pause) { [weak self] in self?.join(since: start, done) }
        }
    }

    private static let timeout: UInt64 = 3_000_000_000
    /// The first lookup of each name, here and on the members, can outlast a connection attempt. Only this process keeps the results.
    private static let timeoutOfSlowNetwork: UInt64 = 60_000_000_000
    private static let pause: UInt64 = 200_000_000

    /// Finds this member in a list, if the list agrees with --initial-cluster.
    private func identify(_ remote: RemoteClusterInfo) -> Result<MemberID, Failure> {
        let local = cluster.members
        func wrong(_ why: String) -> Result<MemberID, Failure> {
            .failure(Failure(description: "error validating peerURLs \(remoteText(remote)): \(why)"))
        }
        guard local.count == remote.members.count else { return wrong("member count is unequal") }
        var own: MemberID?
        for member in local {
            let urls = member.urls.map(\.description).sorted()
            guard let match = remote.members.first(where: { same($0.peerURLs, urls) }) else {
                return wrong("unmatched member while checking PeerURLs (\(urls.joined(separator: ",")))")
            }
            if member.name == configuration.name { own = match.id }
        }
        guard let own else {
            return .failure(
                Failure(description: "couldn't find local name \"\(configuration.name)\" in the initial cluster configuration"))
        }
        return .success(own)
    }

    private func remoteText(_ remote: RemoteClusterInfo) -> String {
        let members = remote.members.map { "\($0.id) \($0.peerURLs.joined(separator: ","))" }
        return "{ClusterID:\(remote.id) Members:[\(members.joined(separator: " "))]}"
    }

    private func same(_ a: [String], _ b: [String]) -> Bool {
        if a.sorted() == b { return true }
        func resolved(_ urls: [String]) -> [String]? {
            var all: [String] = []
            for url in urls {
                guard let parsed = try? URLList.parseOne(url) else { return nil }
                // A socket file has no host to resolve. All of them would get the same address.
                if parsed.isUnix {
                    all.append(url)
                    continue
                }
                guard let addresses = try? SocketAddress.resolve(host: parsed.host, port: parsed.port), let first = addresses.first
                else { return nil }
                all.append("\(parsed.scheme)://\(first)")
            }
            return all.sorted()
        }
        guard let x = resolved(a), let y = resolved(b) else { return false }
        return x == y
    }

    private func checkVersions(_ remote: RemoteClusterInfo, _ own: MemberID, _ done: @escaping (Failure?) -> Void) {
        let others = remote.members.filter { $0.id != own }
        guard !others.isEmpty else { return done(nil) }
        var left = others.count
        var known = 0
        var bad: ClusterVersion?
        let ours = (configuration.compatibilityVersion ?? .newest).version
        for other in others {
            transport.fetch(PeerRequest(other.peerURLs, "/version", timeout: 5_000_000_000)) { [self] result in
                if case .success(let response) = result, let version = MemberVersionFetcher.version("etcdcluster", in: response) {
                    known += 1
                    self.version = max(self.version ?? version, version)
                    if version.release > ours || version.major < 3 { bad = version }
                }
                left -= 1
                guard left == 0 else { return }
                if let bad {
                    done(Failure(description: "incompatible with current running cluster: it runs at \(bad), this server at \(ours)"))
                } else if known == 0 {
                    done(Failure(description: "incompatible with current running cluster: no member reports its version"))
                } else {
                    done(nil)
                }
            }
        }
    }
}
