import Primitives
import Raft
import RaftTransport
import StateMachine

/// The peer handler while there is no member yet, during bootstrap or store repair. It responds with 503 "not ready".
class NotReadyPeerHandler: PeerTransportDelegate {
    func received(_ message: Raft.Message) {}
    func receivedSnapshot(_ message: Raft.Message, _ database: ReceivedSnapshotDatabase) {}
    func unreachable(_ id: MemberID) {}
    func gone(_ id: MemberID) {}
    func snapshotSent(to id: MemberID, ok: Bool) {}
    func isRemoved(_ id: MemberID) -> Bool { false }
    func selfRemoved(_ reason: String) {}
    func serveEndpoint(_ page: PeerEndpoint, _ response: @escaping (PeerEndpointResponse) -> Void) { response(.error(503, "not ready")) }
}
