// A range with many pairs that came when this turn had already answered others of its kind. It waits among the long reads, where
// connections take turns, and is then answered as a whole. So a put waits for one page and not for those of sixteen clients.

import GRPC
import Primitives
import StateMachine
import Transport

final class LatePage: SlicedWork {
    /// Fewer pairs take less time than this detour.
    private static let pairsMin = 64

    private unowned let api: ClientAPI
    private let caller: Caller
    private let message: Bytes
    private let reply: Reply

    /// Nil when it need not wait, or when too much waits already.
    init?(_ api: ClientAPI, _ caller: Caller, _ message: RawSpan, _ reply: Reply) {
        guard reply.call != nil, api.waitingBytes + message.byteCount <= ClientAPI.waitingBytesMax,
            api.state.keysVisited(byRange: message) >= LatePage.pairsMin
        else { return nil }
        api.waitingBytes += message.byteCount
        self.api = api
        self.caller = caller
        self.message = Bytes(message)
        self.reply = reply
    }

    var connection: Int32 { reply.call?.connection ?? -1 }

    func goOn() -> Bool {
        let message = message
        api.waitingBytes -= message.count
        api.answerNow(caller, message.rawSpan, reply)
        return false
    }
}
