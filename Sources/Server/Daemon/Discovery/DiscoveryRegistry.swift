// --discovery-token uses another cluster as the registry. Under the token it holds:
//
//     /_etcd/registry/TOKEN/_config/size         3
//     /_etcd/registry/TOKEN/members/8e9e05c5...  a=http://10.0.0.1:2380
//
// A member that restarts before the others have registered keeps its position, because its key is derived from its URLs and the token.

import CoveyClient
import Primitives

final class DiscoveryRegistry: Sendable {

    private let client: Client
    private let prefix: String
    private let ownKey: Blob
    private let ownValue: Blob

    init(_ settings: ServerConfiguration.Discovery, id: String, value: String) throws(ClusterDiscovery.Failure) {
        // etcd treats the token as a path, so slashes at its ends do not count.
        prefix = "/_etcd/registry/" + settings.token.split(separator: "/").joined(separator: "/")
        ownKey = Blob("\(prefix)/members/\(id)")
        ownValue = Blob(value)
        do throws(ClientError) { client = try Client(DiscoveryRegistry.configuration(settings)) } catch {
            throw ClusterDiscovery.Failure(description: "discovery: \(error)")
        }
    }

    deinit { client.close() }

    func read() async throws -> ClusterDiscovery.RegistryState {
        guard let text = try await client.get(Blob(prefix + "/_config/size"))?.value.text else {
            throw ClusterDiscovery.Failure.noSize
        }
        let size = try ClusterDiscovery.RegistryState.size(text)
        let listing = try await client.list(.prefix(Blob(prefix + "/members/")), limit: ClusterDiscovery.membersMax)
        return ClusterDiscovery.RegistryState(
            size: size,
            members: listing.pairs.map { pair in
                ClusterDiscovery.RegistryState.Member(
                    id: pair.key.text.split(separator: "/").last.map(String.init) ?? "", text: pair.value.text,
                    createRevision: pair.createRevision)
            }, revision: listing.revision)
    }

    func register() async throws { _ = try await client.put(ownKey, ownValue) }

    /// Returns when the registry may have changed since `seen`.
    func waitForChange(after seen: ClusterDiscovery.RegistryState) async throws {
        let watch = try await client.watch(.prefix(Blob(prefix + "/members/")), from: seen.revision.map { $0 + 1 })
        defer { watch.cancel() }
        while let event = try await watch.next() {
            switch event {
            case .changes, .gap: return
            case .progress: continue
            }
        }
    }

    private static func configuration(_ settings: ServerConfiguration.Discovery) -> ClientConfiguration {
        let timeout = Duration.nanoseconds(max(settings.requestTimeout, 1_000_000))
        let allowsCleartext =
            settings.insecureTransport && settings.caFile.isEmpty && settings.certFile.isEmpty && !settings.insecureSkipVerify
        var configuration = ClientConfiguration(
            endpoints: settings.endpoints.map { endpoint in
                allowsCleartext && !endpoint.contains("://") ? "http://" + endpoint : endpoint
            }, timeout: timeout)
        configuration.connectionWait = timeout
        configuration.connectTimeout = .nanoseconds(max(settings.dialTimeout, 0))
        if settings.keepAliveTime > 0 { configuration.keepaliveInterval = .nanoseconds(settings.keepAliveTime) }
        if settings.keepAliveTimeout > 0 { configuration.keepaliveTimeout = .nanoseconds(settings.keepAliveTimeout) }
        if !allowsCleartext || configuration.endpoints.contains(where: { $0.hasPrefix("https:") || $0.hasPrefix("unixs:") }) {
            configuration.tls = ClientConfiguration.TLS(
                trustedCA: settings.caFile.isEmpty ? nil : settings.caFile, certificate: settings.certFile,
                key: settings.keyFile, insecureSkipVerify: settings.insecureSkipVerify)
        }
        if !settings.user.isEmpty {
            var (user, password) = (settings.user, settings.password)
            if password.isEmpty, let colon = user.firstIndex(of: ":") {
                password = String(user[user.index(after: colon)...])
                user = String(user[..<colon])
            }
            configuration.credentials = ClientConfiguration.Credentials(user: user, password: password)
        }
        return configuration
    }
}
