// Prevents a proxy from forwarding to itself, which would open connections until file descriptors run out.

import CLI
import Linux

enum SelfForwardingCheck {
    /// Returns an error message if one of the endpoints (`host:port`, with or without a scheme) is the proxy's own listen address. Names
    /// that cannot be resolved now are ignored.
    static func loopError(_ endpoints: [String], listeningAt own: SocketAddress) -> String? {
        for endpoint in endpoints {
            let bare = ["http://", "https://"].first { endpoint.hasPrefix($0) }.map { String(endpoint.dropFirst($0.count)) } ?? endpoint
            guard let (host, port) = HostPort.split(bare), port == "\(own.port)",
                let addresses = try? SocketAddress.resolve(host: host, port: port),
                let same = addresses.first(where: { reaches($0.host, to: own.host) })
            else { continue }
            return "endpoint \(bare) (\(same.host)) is the proxy's own listen address, \(own), so the proxy would forward "
                + "to itself in a loop. Set --endpoints to the members' addresses"
        }
        return nil
    }

    private static let wildcardAddresses: Set = ["0.0.0.0", "::"]

    private static func reaches(_ host: String, to own: String) -> Bool {
        if wildcardAddresses.contains(own) { return wildcardAddresses.contains(host) || Socket.isLocalAddress(host) }
        return host == own || wildcardAddresses.contains(host)
    }
}
