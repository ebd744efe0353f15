// Assembles the environment of an operator's command.

import Crypto
import Inventory
import Operations

extension Environment {
    package static func ofOperator(
        _ file: InventoryFile, _ directory: StateDirectory, interruption: InterruptHandler, confirmation: TerminalConsole.Confirmation
    ) throws(OperationError) -> (environment: Environment, identity: CallerIdentity, transport: GRPCAgentTransport) {
        do throws(PKIError) {
            let identity = try CallerIdentity.ofOperator(directory, file.inventory)
            let transport = GRPCAgentTransport(identity.toAgents)
            let runtime = SystemRuntime(interruption)
            let issuer = identity.caSet.map { cas in
                LocalCertificateIssuer(cas, runtime) { try await RevocationCheck(cas: $0).run($1, $2) }
            }
            let environment = Environment(
                transport: transport, runtime: runtime,
                console: TerminalConsole(file.inventory, hooks: file.inventory.hooks, confirmation: confirmation),
                signatures: try CertificateSignatures(identity.toAgents),
                files: OperatorFiles(inventoryPath: file.path, directory: directory),
                certificates: issuer, owner: identity.owner)
            return (environment, identity, transport)
        } catch { throw OperationError(.refused, text: "\(error)") }
    }
}
