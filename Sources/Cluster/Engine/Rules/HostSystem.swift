// What the agent's decisions need from the host. `Host` implements it with files and systemd, and the simulator with a model.

import AgentProtocol
import Inventory

package struct AgentError: Error, Equatable, CustomStringConvertible {
    package enum Kind: Sendable {
        case invalidRequest
        /// The caller may not make this request.
        case denied
        /// The request's ballot is not the latest one, or its operation has ended.
        case fenced
        /// The host is not in a state that allows the request, and is unchanged.
        case refused
        /// The release is unsigned, or not the expected one.
        case releaseRejected
        /// The request may succeed if it is repeated.
        case unavailable
        case failed
    }

    package var kind: Kind
    package var message: String

    package init(_ kind: Kind, _ message: String) { (self.kind, self.message) = (kind, message) }

    package var description: String { message }
}

/// The record is stored twice, in the state directory and in the configuration directory, so that losing one does not lose it.
package enum StateFile: Sendable, CaseIterable {
    case record, recordCopy, promise
}

package struct AuditEntry: Sendable, Equatable {
    package enum Phase: String, Sendable { case intent, done, refused }

    package var step: String
    package var phase: Phase
    package var result: String
    package var operation: AgentPB.Operation?
}

package protocol HostSystem: AnyObject {
    /// Nil only if the file does not exist.
    func read(_ file: StateFile) throws(AgentError) -> [UInt8]?
    /// Replaces the file atomically and durably.
    func write(_ bytes: [UInt8], to file: StateFile) throws(AgentError)
    /// Appends to the audit log durably.
    func audit(_ entry: AuditEntry) throws(AgentError)
    /// Updates the files that follow from the record alone, such as the revocation lists. It is idempotent.
    func writeDerivedFiles(_ record: ClusterRecord) throws(AgentError)
    /// The inventory file that configuration management put on this host, if there is a valid one.
    func inventoryFile() -> InventoryDocument?

    func unit() throws(AgentError) -> AgentPB.UnitState
    func control(_ action: AgentPB.ControlRequest.Action) throws(AgentError)
    /// Whether the running server's settings or release differ from those that it would start with.
    func needsRestart() throws(AgentError) -> Bool

    func memberData() -> AgentPB.MemberData
    /// Records for which timeline the server is started.
    func labelData(token: String) throws(AgentError)
    /// Moves the data aside, and returns its new path.
    func quarantine(reason: String, operation: String) throws(AgentError) -> String
}
