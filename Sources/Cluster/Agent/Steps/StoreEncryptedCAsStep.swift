// Stores the cluster's sealed authorities for its backups. Without them a cluster restored from nothing would get new authorities,
// and every client would have to trust them.

import Crypto
import GRPC
import Host
import JSON
import Linux
import Planner

struct StoreEncryptedCAsStep: JSONCommandStep, SynchronousStep {
    typealias Payload = StoreCAArchiveCommand

    private let request: AuthorizedRequest<CommandRequest<StoreCAArchiveCommand>>
    private let host: HostState

    init(_ request: AuthorizedRequest<CommandRequest<StoreCAArchiveCommand>>, _ host: HostState) {
        (self.request, self.host) = (request, host)
    }

    func act() throws(GRPCStatus) -> String {
        let wanted: StoreCAArchiveCommand = request.payload()
        let path = host.directories.encryptedCAs(request.cluster)
        // Nobody on this host can open it.
        try host.perform { () throws(SystemError) in try FileSystem.write(wanted.encrypted, to: path, mode: 0o644) }
        return "\(wanted.encrypted.count) bytes, encrypted"
    }
}
