// Makes a large answer for a caller inside the server, who needs all of it at once. It takes the memory of the whole answer, but others
// are served in between.

import Foundations
import GRPC
import MVCC

final class GatheredAnswer: LongRead {
    private unowned let api: ClientAPI
    private let reply: Reply
    private let rest: AnswerRest
    private var isMeasured = false
    private var bytes: Bytes

    var connection: Int32 { -1 }
    var queuedBytes: Int { bytes.count }
    var revision: Int64? { rest.revision }

    /// `beginning`: what was made already.
    init(_ api: ClientAPI, _ reply: Reply, _ beginning: Bytes, _ rest: AnswerRest) {
        self.api = api
        self.reply = reply
        self.rest = rest
        bytes = beginning
    }

    func goOn() -> Bool {
        do throws(KeyValueError) {
            if !isMeasured {
                isMeasured = try rest.measure(api.state.kv)
                return true
            }
            guard try rest.next(api.state.kv, weightMax: api.longReads.pieceWeight, into: &bytes) else { return true }
            end(.success(bytes))
        } catch { end(.failure(GRPCStatus(error))) }
        return false
    }

    func giveUp() { end(.failure(EtcdError.readTooSlowly)) }

    private func end(_ result: Result<Bytes, GRPCStatus>) {
        api.longReads.end(self)
        api.member.respond(reply, result)
    }
}
