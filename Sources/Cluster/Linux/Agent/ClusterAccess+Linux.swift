// Reaches the other agents over gRPC, with the certificate of this one.

import Host
import IO
import Operations
import Rules

extension ClusterAccess {
    init(_ paths: AgentPaths, _ host: HostRecord) throws {
        let transport = GRPCAgentTransport(paths.credentials)
        let signatures = try CertificateSignatures(paths.credentials)
        self.init(transport: transport, signatures: signatures) { inventory, files in
            Environment(
                transport: transport, runtime: SystemRuntime(InterruptHandler()),
                console: TerminalConsole(inventory, hooks: nil, confirmation: .refuse), signatures: signatures, files: files,
                certificates: nil, owner: ReconcileOperationNames.name(host.name))
        }
    }
}
