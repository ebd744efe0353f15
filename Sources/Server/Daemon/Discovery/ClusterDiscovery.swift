// v3 discovery: the members of a new cluster find each other through a registry in another etcd cluster (`DiscoveryRegistry`). The registry
// holds the cluster size, and each member adds itself. The first members to register, up to that size, form the cluster.
//
//     read -> register -> read -> wait, read, wait, read ... -> `a=http://10.0.0.1:2380,b=http://10.0.0.2:2380`
//
// While the registry is unreachable, requests are retried with exponential backoff. Only a `ClusterDiscovery.Failure` is final.

import CLI
import Linux
import Primitives

final class ClusterDiscovery: Sendable {
    struct Failure: Error, Equatable, CustomStringConvertible {
        var description: String

        static let noSize = Failure(description: "discovery: size key not found")
        static let badSize = Failure(description: "discovery: size key is bad")
        static let full = Failure(description: "discovery: cluster is full")
        static let duplicateName = Failure(description: "discovery: found duplicate name")
        static let invalidURL = Failure(description: "discovery: invalid URL")
        static let stopped = Failure(description: "discovery: stopped")
    }

    struct RegistryState: Sendable, Equatable {
        struct Member: Sendable, Equatable {
            /// The last part of the member's key.
            var id: String
            /// The member as `name=url`, separated by commas when it has several URLs.
            var text: String
            var createRevision: Int64
        }

        var size: Int
        private(set) var members: [Member]
        /// The revision of the list; nil when the registry does not report it.
        var revision: Int64?

        init(size: Int, members: [Member], revision: Int64?) {
            self.size = size
            self.members = members.sorted { $0.createRevision < $1.createRevision }
            self.revision = revision
        }

        var isFull: Bool { members.count >= size }

        func position(of id: String) -> Int? { members.firstIndex { $0.id == id } }

        /// The first `size` members in the form of --initial-cluster.
        func cluster() throws(Failure) -> String {
            let text = members.prefix(size).map(\.text).joined(separator: ",")
            let parsed: CLI.InitialCluster
            do throws(URLError) { parsed = try CLI.InitialCluster.parse(text) } catch { throw .invalidURL }
            guard parsed.members.count == size else { throw .duplicateName }
            return text
        }

        static func size(_ text: String) throws(Failure) -> Int {
            guard let size = Int(text), (1...membersMax).contains(size) else { throw .badSize }
            return size
        }
    }

    /// Logs an event, as a warning if `isProblem`.
    typealias LogHandler = @Sendable (_ message: String, _ fields: [(String, String)], _ isProblem: Bool) -> Void

    static let membersMax = 1_000
    private static let pauseSecondsMax: UInt64 = 256

    private let registry: DiscoveryRegistry
    private let ownID: String
    private let settings: ServerConfiguration.Discovery
    private let report: LogHandler

    /// `member`: this server's future member ID. Must be called on the event loop's thread.
    init(
        _ settings: ServerConfiguration.Discovery, member: MemberID, name: String, urls: [MemberURL],
        report: @escaping LogHandler
    ) throws(Failure) {
        ownID = "\(member)"
        self.settings = settings
        self.report = report
        let value = urls.map { "\(name)=\($0)" }.sorted().joined(separator: ",")
        registry = try DiscoveryRegistry(settings, id: ownID, value: value)
    }

    /// Registers this member, waits for the others, and returns the cluster in the form of --initial-cluster.
    func join() async throws(Failure) -> String {
        do throws(Failure) { return try await registerAndWait() } catch {
            advise(error)
            throw error
        }
    }

    private func registerAndWait() async throws(Failure) -> String {
        var seen = try await retrying("cluster status check") { try await self.registry.read() }
        if seen.position(of: ownID) == nil {
            if seen.isFull { throw .full }
            try await retrying("register member") { try await self.registry.register() }
            report("registered self with discovery service", [("self", ownID)], false)
            seen = try await retrying("cluster status check") { try await self.registry.read() }
        }
        try checkOwnPosition(seen)
        report("found self from discovery server", [("self", ownID)], false)
        logPeers(seen)
        while !seen.isFull {
            let known = seen
            seen = try await retrying("wait for nodes") {
                try await self.registry.waitForChange(after: known)
                return try await self.registry.read()
            }
            // Somebody may have deleted this member's key to keep it out of the cluster.
            try checkOwnPosition(seen)
            if seen.members != known.members { logPeers(seen) }
        }
        return try seen.cluster()
    }

    /// Checks that the other members have not filled the cluster in the meantime.
    private func checkOwnPosition(_ seen: RegistryState) throws(Failure) {
        guard let place = seen.position(of: ownID), place < seen.size else { throw .full }
    }

    private func logPeers(_ seen: RegistryState) {
        if seen.isFull { return report("found all needed peers from discovery server", [("found-peers", "\(seen.size)")], false) }
        for member in seen.members where member.id != ownID {
            report("found peer from discovery server", [("peer", member.id), ("urls", member.text)], false)
        }
        report(
            "found peers from discovery server; waiting for more",
            [("found-peers", "\(seen.members.count)"), ("needed-peers", "\(seen.size - seen.members.count)")], false)
    }

    /// Logs what to do about a failure, in etcd's words where they fit.
    private func advise(_ failure: Failure) {
        let token = ("discovery-token", settings.token)
        func warn(_ message: String, _ fields: [(String, String)] = []) { report(message, fields, true) }
        switch failure {
        case .duplicateName:
            warn("member with duplicated name has already been registered", [token])
            warn("do not reuse discovery token; generate a new one to bootstrap a cluster")
        case .full:
            warn("failed to bootstrap; discovery token was already used", [token])
            warn("do not reuse discovery token; generate a new one to bootstrap a cluster")
        default: break
        }
    }

    /// Retries a request with exponential backoff until the registry responds.
    private func retrying<Response: Sendable>(
        _ what: String, _ body: @Sendable () async throws -> Response
    ) async throws(Failure) -> Response {
        var pause: UInt64 = 2
        while true {
            do { return try await body() } catch let failure as Failure { throw failure } catch {
                if Task.isCancelled { throw .stopped }
                report(
                    "retry connecting to discovery service",
                    [("reason", what), ("backoff", "\(pause)s"), ("error", "\(error)")], true)
            }
            // After a cancelled pause, the check below ends the loop.
            try? await Task.sleep(nanoseconds: pause * 1_000_000_000)
            if Task.isCancelled { throw .stopped }
            pause = min(2 * pause, ClusterDiscovery.pauseSecondsMax)
        }
    }
}
