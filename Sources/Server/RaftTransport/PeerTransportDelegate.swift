// The callbacks from the peer transport to its member. They run on the loop's thread, and never re-entrantly from within a call that the
// member makes to the transport.

import Formats
import Primitives
import Raft

package protocol PeerTransportDelegate: AnyObject {
    /// Called for a message that another member sent over a stream or a POST. It is complete, well-formed, addressed to this
    /// member, and not from a removed member. Its sender need not be in the current configuration.
    func received(_ message: Message)

    /// Called for a snapshot whose database is complete and synced. The owner must rename or remove the database.
    func receivedSnapshot(_ message: Message, _ database: ReceivedSnapshotDatabase)

    /// Messages to this member were lost. Anything sent but not acknowledged may not have arrived.
    func unreachable(_ id: MemberID)

    /// The member's connections broke, and its host refuses new ones: its process is gone.
    func gone(_ id: MemberID)

    /// Called when `sendSnapshot` has ended. `ok`: the member has accepted the snapshot, but may not have restored it yet.
    func snapshotSent(to id: MemberID, ok: Bool)

    /// Whether this ID belongs to a removed member. Its requests get status 410 or 403, which makes it stop permanently.
    func isRemoved(_ id: MemberID) -> Bool

    /// Called when a peer reports that this member was removed (status 410 or 403). The server must stop, and not restart on this data.
    func selfRemoved(_ reason: String)

    /// Serves a peer endpoint. The method, path and cluster ID have been checked. The completion must be called exactly once, now or later.
    func serveEndpoint(_ page: PeerEndpoint, _ response: @escaping (PeerEndpointResponse) -> Void)
}

/// The peer endpoints that the member serves. Paths and formats are etcd's.
package enum PeerEndpoint: Equatable, Sendable {
    /// GET /members: the members as a line of JSON, sorted by id. The list must not be empty with status 200.
    case members
    /// GET /version: `{"etcdserver":"3.5.21","etcdcluster":"3.5.0"}`.
    case version
    /// GET /downgrade/enabled: `true` or `false`, after a linearizable read.
    case downgradeEnabled
    /// POST /members/promote/ID: responds with the member list, or with status 404 or 412 and etcd's error text.
    case promote(MemberID, token: String?)
    /// The same with `?check-only`, which etcd ignores: responds with status 202 if the learner may be promoted, and changes nothing.
    case checkPromotion(MemberID)
    /// GET /members/hashkv: the body is `{"revision":N}`.
    case hashKV(body: Bytes)
    /// POST /leases: a LeaseKeepAliveRequest.
    case leaseKeepAlive(body: Bytes)
    /// POST /leases/internal: a LeaseInternalRequest, which is never empty.
    case leaseTimeToLive(body: Bytes)
    /// POST /covey/ack-watermark: only known to Covey; see `AckWatermarkStore`.
    case ackWatermark(body: Bytes)
    /// POST /covey/revisions and /covey/store: store repair, also only known to Covey.
    case revisions(body: Bytes)
    case store(body: Bytes)
}

package struct PeerEndpointResponse: Equatable, Sendable {
    package var status: Int
    package var contentType: String
    package var body: Bytes

    package init(_ status: Int = 200, contentType: String, body: Bytes) {
        self.status = status
        self.contentType = contentType
        self.body = body
    }

    package static func json(_ text: String) -> PeerEndpointResponse {
        PeerEndpointResponse(contentType: "application/json", body: Bytes(text.utf8))
    }

    /// A plain-text error response. Other members match on `text`, so it is part of the protocol.
    package static func error(_ status: Int, _ text: String) -> PeerEndpointResponse {
        PeerEndpointResponse(status, contentType: PeerEndpointResponse.errorType, body: Bytes((text + "\n").utf8))
    }

    static let errorType = "text/plain; charset=utf-8"
}

/// The database that arrived with a snapshot.
package enum ReceivedSnapshotDatabase: Equatable, Sendable {
    /// A bbolt file without a digest.
    case image(path: String)
    /// A store that was built while the image arrived.
    case store(directory: String)

    package var path: String {
        switch self {
        case .image(let path): path
        case .store(let directory): directory
        }
    }
}

/// The database to send with a snapshot. One of the transport's threads reads it, one call at a time; the loop never does.
package protocol SnapshotDatabaseSource: AnyObject, Sendable {
    /// The size of the image without a digest, in bytes.
    var byteCount: Int { get }
    /// Returns at least one and at most `bytesMax` bytes; nil at the end.
    func next(_ bytesMax: Int) throws -> Bytes?
    /// Where each bucket is in the image. With this a member can build its store while the image arrives.
    var trees: [BoltBucketPageRange]? { get }
}

extension SnapshotDatabaseSource {
    package var trees: [BoltBucketPageRange]? { nil }
}
