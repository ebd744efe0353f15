// Stores the cluster's encrypted CAs for its backups. Without them a restored cluster would get new CAs, which every client would have to
// trust.

import AgentProtocol
import Host
import Inventory
import Linux
import Protobuf
import Rules

extension AgentPB.StoreCAArchiveRequest: StepRequest {
    /// The archive holds a few small files, two indexes of certificates, and the cluster record.
    package var validationError: String? { (1...3 << 20).contains(encrypted.count) ? nil : "the archive is empty or too large" }
}

struct StoreEncryptedCAsStep: SynchronousStep {
    static let method = RPC.Agent.storeCAArchive
    static func name(_ request: AgentPB.StoreCAArchiveRequest) -> String { "store-ca-archive" }

    private let request: AuthorizedRequest<AgentPB.StoreCAArchiveRequest>
    let host: ManagedHost

    init(_ request: AuthorizedRequest<AgentPB.StoreCAArchiveRequest>, _ host: ManagedHost) {
        self.request = request
        self.host = host
    }

    func act() throws(AgentError) -> String {
        let path = machine.paths.encryptedCAs
        // The file is encrypted, and this host has no key for it.
        try machine.perform { () throws(SystemError) in try machine.disk.write(request.encrypted, to: path, mode: 0o644) }
        _ = try host.files.writeIfChanged(RenderedFile(path: machine.paths.encryptedCAsVersion, text: request.step.record.caVersion))
        return "\(request.encrypted.count) bytes, encrypted"
    }
}
