// Checks that --initial-advertise-peer-urls matches the member's entry in --initial-cluster, after resolving names. Otherwise its peers
// could not reach the member.

import CLI
import EtcdToolSupport
import Linux

enum AdvertisedPeerURLCheck {
    static func check(_ advertised: [MemberURL], against cluster: InitialCluster, name: String) throws(ToolError) {
        guard let own = cluster.urls(of: name) else {
            throw ToolError(
                .error, "couldn't find local name \(GoStrconv.quote(name)) in the initial cluster configuration")
        }
        guard cluster.urlsAreUnique else { throw ToolError(.error, "initial cluster \(cluster) has duplicate url") }
        let advertised = advertised.sorted()
        guard let difference = difference(advertised, own) else { return }
        let missing = own.filter { !advertised.contains($0) }
        if !missing.isEmpty {
            throw ToolError(
                .error,
                "--initial-cluster has \(entries(name, missing)) but missing from "
                    + "--initial-advertise-peer-urls=\(list(advertised)) (\(difference))")
        }
        let extra = advertised.filter { !own.contains($0) }
        throw ToolError(
            .error,
            "--initial-advertise-peer-urls has \(list(extra)) but missing from "
                + "--initial-cluster=\(entries(name, advertised))")
    }

    private static func entries(_ name: String, _ urls: [MemberURL]) -> String {
        urls.map { "\(name)=\($0)" }.joined(separator: ",")
    }

    private static func list(_ urls: [MemberURL]) -> String { urls.map(\.description).joined(separator: ",") }

    /// How two lists of URLs differ; nil when they are equal, at least after names were resolved.
    private static func difference(_ a: [MemberURL], _ b: [MemberURL]) -> String? {
        guard a.count == b.count else { return "len(\(shown(a))) != len(\(shown(b)))" }
        if a == b { return nil }
        var pairs: [(a: (given: String, resolved: String), b: (given: String, resolved: String))] = []
        for (x, y) in zip(a, b) {
            guard let first = resolved(x) else { return "failed to resolve \(GoStrconv.quote("\(x)"))" }
            guard let second = resolved(y) else { return "failed to resolve \(GoStrconv.quote("\(y)"))" }
            pairs.append((("\(x)", first), ("\(y)", second)))
        }
        let left = pairs.map(\.a).sorted { $0.resolved < $1.resolved }
        let right = pairs.map(\.b).sorted { $0.resolved < $1.resolved }
        for (x, y) in zip(left, right) where x.resolved != y.resolved {
            return "\(GoStrconv.quote(x.resolved))(resolved from \(GoStrconv.quote(x.given))) != "
                + "\(GoStrconv.quote(y.resolved))(resolved from \(GoStrconv.quote(y.given)))"
        }
        return nil
    }

    private static func shown(_ urls: [MemberURL]) -> String {
        "[" + urls.map { GoStrconv.quote("\($0)") }.joined(separator: " ") + "]"
    }

    /// Resolves the URL's host name. As in etcd, `localhost` is left as it is, because it means a different machine on every host.
    private static func resolved(_ url: MemberURL) -> String? {
        if url.isUnix || url.host == "localhost" || HostPort.isIPAddress(url.host) { return "\(url)" }
        do throws(SystemError) {
            guard let address = try SocketAddress.resolve(host: url.host, port: url.port).first else { return nil }
            return "\(url.scheme)://\(address)\(url.path)"
        } catch { return nil }
    }
}
