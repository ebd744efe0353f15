// The headers that members put on every request to each other, and the check of them: the sender, its cluster, and its version.

import Compatibility
import Formats
import HTTP1
import Primitives
import StateMachine

struct PeerHeaders {
    enum Name {
        static let cluster = "X-Etcd-Cluster-Id"
        static let from = "X-Server-From"
        static let to = "X-Raft-To"
        static let version = "X-Server-Version"
        static let minimum = "X-Min-Cluster-Version"
        static let urls = "X-Peerurls"
        /// Covey only: the reader of a stream names its release, because `version` is that of the etcd which it imitates.
        static let release = "X-Covey-Release"
        /// Covey only: the reader of a stream offers `entryEncoding`, and the writer repeats it if it will use it.
        static let entryEncoding = "X-Covey-Entry-Encoding"
        /// Covey only: the reader of a stream offers `snapshotEncoding`, and the sender of a snapshot repeats it if it uses it.
        static let snapshotEncoding = "X-Covey-Snapshot-Encoding"
        /// Covey only: where each bucket is in the snapshot image that follows, encoded by `BoltBucketPageRange.text`.
        static let trees = "X-Covey-Image-Trees"
        /// Covey only: the size of that image, for progress reports.
        static let imageBytes = "X-Covey-Image-Bytes"
    }

    /// The format of `EntryCompressor`.
    static let entryEncoding = "zstd"
    /// The database follows the message as a sequence of zstd frames.
    static let snapshotEncoding = "zstd"

    /// The oldest version that may be in one cluster with this server. A member that sends no version is older than that.
    static let minimumVersion = ClusterVersion(3, 0)
    private static let absent = ClusterVersion(2, 0)

    let identity: WALMemberIdentity
    let versionText: String
    private let version: ClusterVersion
    private let urls: String

    init(_ identity: WALMemberIdentity, version text: String, urls: [String]) {
        guard let version = ClusterVersion(text) else { unreachable("server version \(text)") }
        self.identity = identity
        versionText = text
        self.version = version
        self.urls = urls.joined(separator: ",")
    }

    /// The headers of every request to another member's Raft paths.
    var outgoing: HTTPFields {
        var fields: HTTPFields = [
            .init(Name.cluster, "\(identity.cluster)"), .init(Name.from, "\(identity.member)"),
            .init(Name.version, versionText), .init(Name.minimum, "\(PeerHeaders.minimumVersion)"),
        ]
        if !urls.isEmpty { fields.append(Name.urls, urls) }
        return fields
    }

    enum HeaderCheckResult: Equatable {
        case good
        /// Respond with status 412 and this text.
        case refused(String)
        /// Close the connection without a response.
        case abort
    }

    static let incompatible = "incompatible version"
    static let otherCluster = "cluster ID mismatch"

    func check(_ request: HTTPRequest) -> HeaderCheckResult {
        guard let server = Self.version(request.header("x-server-version")),
            let minimum = Self.version(request.header("x-min-cluster-version"))
        else { return .abort }
        if server.release < PeerHeaders.minimumVersion || minimum.release > version.release {
            return .refused(PeerHeaders.incompatible)
        }
        if request.header("x-etcd-cluster-id") != "\(identity.cluster)" { return .refused(PeerHeaders.otherCluster) }
        return .good
    }

    /// Parses a version header. A missing header counts as 2.0; an invalid one gives nil.
    private static func version(_ text: String?) -> ClusterVersion? {
        guard let text else { return absent }
        return ClusterVersion(text)
    }

    /// The server's version according to a stream's response; nil when it has no version, or is too old for streams.
    static func streamVersion(_ fields: HTTPFields) -> ClusterVersion? {
        guard let version = version(fields[Name.version]), version >= ClusterVersion(2, 1) else { return nil }
        return version
    }

    /// The version of the member that requests a stream, unless it is known to run Covey.
    static func etcdVersion(ofStreamReader request: HTTPRequest) -> ClusterVersion? {
        // Early builds of 0.1.0 sent no release.
        let isCovey = request.header("x-covey-release") != nil || request.header("x-covey-entry-encoding") != nil
        return isCovey ? nil : version(request.header("x-server-version"))
    }

    /// The sender of a request and the URLs at which it can be reached; nil when the headers are missing or invalid.
    static func sender(_ request: HTTPRequest) -> (id: MemberID, urls: [String])? {
        guard let id = request.header("x-server-from").flatMap({ MemberID(hexadecimal: $0) }), id != .none,
            let text = request.header("x-peerurls")
        else { return nil }
        let urls = text.split(separator: ",").map(String.init)
        guard !urls.isEmpty, urls.allSatisfy({ PeerURL.origin($0) != nil }) else { return nil }
        return (id, urls)
    }
}
