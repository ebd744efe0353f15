import Primitives
import Raft
import RaftTransport
import StateMachine

/// The peer handler while there is no member yet, during bootstrap or store repair. It responds with 503 "not ready".
package class NotReadyPeerHandler: PeerTransportDelegate {
    package init() {}

    package func received(_ message: Raft.Message) {}
    package func receivedSnapshot(_ message: Raft.Message, _ database: ReceivedSnapshotDatabase) {}
    package func unreachable(_ id: MemberID) {}
    package func gone(_ id: MemberID) {}
    package func snapshotSent(to id: MemberID, ok: Bool) {}
    package func isRemoved(_ id: MemberID) -> Bool { false }
    package func selfRemoved(_ reason: String) {}
    package func serveEndpoint(_ page: PeerEndpoint, _ response: @escaping (PeerEndpointResponse) -> Void) {
        response(.error(503, "not ready"))
    }
}
