// The warning for a cluster without TLS (mode `none` in spec.tls.clientCA or peerCA), which is common among small etcd clusters. Covey
// manages it like any other, and shows this warning in every status.

extension Inventory {
    /// Which traffic is unprotected; nil if TLS is on for both clients and peers.
    package var unencryptedTrafficWarning: String? {
        switch (clientCA.isNone, peerCA.isNone) {
        case (false, false): nil
        case (true, true): "traffic is not encrypted, and anyone who can reach the ports can connect (spec.tls: mode none)"
        case (true, false):
            "client traffic is not encrypted, and anyone who can reach the client port can connect (spec.tls.clientCA: mode none)"
        case (false, true):
            "peer traffic is not encrypted, and anyone who can reach the peer port can connect (spec.tls.peerCA: mode none)"
        }
    }
}
