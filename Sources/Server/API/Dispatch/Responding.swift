// Stateless helpers for RPC handlers.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

func decodeRequest<Message: WireMessage>(_ type: Message.Type, _ bytes: RawSpan) throws(GRPCStatus) -> Message {
    do throws(WireError) { return try Message(decoding: bytes) } catch {
        throw EtcdError.undecodableRequest("\(error)")
    }
}

extension StateMachine {
    /// The header of responses that etcd sends without a revision.
    var responseHeaderWithoutRevision: ResponseHeader {
        var header = responseHeader
        header.revision = 0
        return header
    }
}

extension Replica {
    func respond(_ reply: Reply, with message: some WireMessage) { respond(reply, .success(message.encoded())) }

    /// Runs `body`, and fails the call if it throws.
    func respondingOnError(_ reply: Reply, _ body: () throws(GRPCStatus) -> Void) {
        do throws(GRPCStatus) { try body() } catch { respond(reply, .failure(error)) }
    }
}
