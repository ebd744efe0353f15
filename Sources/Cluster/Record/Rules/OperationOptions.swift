// What the cluster record keeps so that an operation can be resumed. The fields are documented in agent.proto.

import AgentProtocol

package typealias OperationOptions = AgentPB.OperationOptions

extension AgentPB.Operation {
    /// The hosts that the operation does not contact.
    package var excludedHosts: [String] { (options?.distrusted ?? []) + (options?.newCluster?.lost ?? []) }
}
