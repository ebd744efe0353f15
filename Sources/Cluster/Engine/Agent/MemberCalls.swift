// Calls to this host's member.

import IO
import Operations
import Rules

extension HostActor {
    func memberClient() throws(AgentError) -> any MemberAPI { try run { host throws(AgentError) in try host.member.client() } }
}

extension AgentError {
    /// A call that failed may have taken effect, so it is never reported as `unavailable`, which the transport would repeat.
    init(ofMember error: OperationError) { self.init(error.cause == .stepRefused ? .refused : .failed, error.text) }
}
