// Requests that need no lock. Each has an entry in `AgentQueryRegistry`.

import Host
import Protobuf
import Rules

/// Who may make a request. Operators may make all of them.
enum RequestAccess: Sendable {
    case operators
    /// Also the agents of the hosts that the record or the inventory file lists.
    case hostsOfCluster
    /// Like `hostsOfCluster`, but any agent if this host cannot read its record, so that the fault can be seen and repaired.
    case hostsOfClusterIfKnown
    /// Any agent with a valid certificate, so that a removed host can learn of its removal.
    case anyAgent
}

protocol AgentQuery: SendableMetatype {
    associatedtype Request: WireMessage
    associatedtype Response: WireMessage

    static var method: MethodDescriptor { get }
    static var access: RequestAccess { get }
    static func respond(_ request: Request, _ caller: Caller, _ agent: HostActor) async throws(AgentError) -> Response
}
