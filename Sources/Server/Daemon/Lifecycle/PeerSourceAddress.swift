// The SetMemberLocalAddr feature gate. Members only accept a connection from an address listed in its certificate. A host with several
// addresses normally connects from the one that the kernel prefers; with this feature gate, it connects from its advertised address.

import Linux
import Telemetry

enum PeerSourceAddress {
    /// The source address for outgoing peer connections; nil lets the kernel choose. As in etcd, URLs with host names are ignored.
    static func choose(_ configuration: ServerConfiguration, _ logger: Logger) -> SocketAddress? {
        guard configuration.gates["SetMemberLocalAddr"] else { return nil }
        let urls = configuration.advertisePeerURLs
        let own = urls.lazy.compactMap { SocketAddress.literal(host: $0.host, port: "0") }.first { !$0.isHostLocal }
        if let own {
            logger.info("setting member local address", ["LocalAddr": .text(own.host)])
        } else {
            logger.warn(
                "unable to set a member local address due to lack of suitable local addresses",
                ["advertise-peer-urls": .texts(urls.map(\.description))])
        }
        return own
    }
}
