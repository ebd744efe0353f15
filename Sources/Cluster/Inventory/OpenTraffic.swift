// A cluster without TLS, as many small clusters of etcd are (spec.tls.clientCA and peerCA have the mode `none`). It is looked after like
// any other. Whoever looks at it is told each time, in these words.

extension Inventory {
    /// What is not encrypted, and what follows; nil for a cluster with TLS.
    package var openTraffic: String? {
        switch (clientCA.isNone, peerCA.isNone) {
        case (false, false): nil
        case (true, true): "its traffic is not encrypted, and whoever reaches its ports is let in (spec.tls: mode none)"
        case (true, false):
            "its clients' traffic is not encrypted, and whoever reaches their port is let in (spec.tls.clientCA: mode none)"
        case (false, true):
            "traffic between its members is not encrypted, and whoever reaches their port is let in (spec.tls.peerCA: mode none)"
        }
    }
}
