// Stores the cluster's sealed authorities for its backups. Without them a cluster restored from nothing would get new authorities,
// and every client would have to trust them.

import Crypto
import GRPC
import Host
import JSON
import Linux
import Planner

struct KeepSealedAuthorities: OrderedStep, HostStep {
    typealias Order = KeepAuthorities

    private let order: Authorised<Ordered<KeepAuthorities>>
    private let host: HostKeeper

    init(_ order: Authorised<Ordered<KeepAuthorities>>, _ host: HostKeeper) { (self.order, self.host) = (order, host) }

    func act() throws(GRPCStatus) -> String {
        let wanted: KeepAuthorities = order.wanted()
        let path = host.folders.sealedAuthorities(order.cluster)
        // Nobody on this host can open it.
        try host.perform { () throws(SystemError) in try FileSystem.write(wanted.sealed, to: path, mode: 0o644) }
        return "\(wanted.sealed.count) bytes, encrypted"
    }
}
