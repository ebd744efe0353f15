// Stores the cluster's encrypted CAs for its backups. Without them a restored cluster would get new CAs, which every client would have to
// trust.

import AgentCore
import Host
import Inventory
import Linux
import Planner

struct StoreEncryptedCAsStep: JSONCommandStep, SynchronousStep {
    typealias Payload = StoreCAArchiveCommand

    private let request: AuthorizedRequest<CommandRequest<StoreCAArchiveCommand>>
    let host: ManagedHost

    init(_ request: AuthorizedRequest<CommandRequest<StoreCAArchiveCommand>>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    func act() throws(AgentError) -> String {
        let wanted: StoreCAArchiveCommand = request.payload()
        let path = machine.paths.encryptedCAs
        // The file is encrypted, and this host has no key for it.
        try machine.perform { () throws(SystemError) in try machine.disk.write(wanted.encrypted, to: path, mode: 0o644) }
        _ = try host.files.writeIfChanged(RenderedFile(path: machine.paths.encryptedCAsVersion, text: request.step.record.caVersion))
        return "\(wanted.encrypted.count) bytes, encrypted"
    }
}
