import Raft

/// Returns the messages that the member has sent so far, with a disk that writes immediately.
func sent(by node: inout RaftNode) -> [Message] {
    var messages: [Message] = []
    while node.hasReady {
        let ready = node.ready()
        messages += ready.messages
        if let ticket = ready.ticket { node.persisted(through: ticket) }
    }
    return messages
}
