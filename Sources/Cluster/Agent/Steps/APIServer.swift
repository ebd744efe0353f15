// Stops and starts the Kubernetes API server on this host. It is a static pod, so its manifest is moved to where the kubelet does
// not look, and back.

import Crypto
import GRPC
import HTTP1
import Host
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives
import Recovery
import TLS
import Transport

/// The paths that kubeadm uses.
struct APIServerPlaces: Sendable {
    private let folder: String
    private static let file = "kube-apiserver.yaml"

    init(_ folders: AgentFolders) { folder = folders.kubernetes }

    var manifest: String { "\(folder)/manifests/\(Self.file)" }
    /// On the same file system, so that a rename is enough.
    var asideFolder: String { folder + "/set-aside-by-covey" }
    var aside: String { "\(asideFolder)/\(Self.file)" }
    private var authority: String { folder + "/pki/ca.crt" }

    var isPlaced: Bool { FileSystem.exists(manifest) }
    var isSetAside: Bool { FileSystem.exists(aside) }

    /// If there are two manifests, only a person can say which one is right.
    func check(_ host: String) throws(GRPCStatus) {
        guard isPlaced || isSetAside else { throw GRPCStatus(.failedPrecondition, "\(host) has no API server: \(manifest) does not exist") }
        guard !isPlaced || !isSetAside else {
            throw GRPCStatus(.failedPrecondition, "\(host) has both \(manifest) and \(aside); remove the one that should not be used")
        }
    }

    /// Asks the API server, on a thread that may wait; nil when there is none.
    func sight() -> APIServerSight? {
        guard isPlaced || isSetAside, let file = try? FileSystem.readWithMode(isPlaced ? manifest : aside) else { return nil }
        let pod = StaticPod(String(decoding: file.bytes, as: UTF8.self))
        let address = [pod.flags["bind-address"], pod.flags["advertise-address"]].compactMap(\.self).first { !AddressText.isWildcard($0) }
        let origin = HTTPOrigin(isTLS: true, host: address ?? "127.0.0.1", port: pod.flags["secure-port"] ?? "6443")
        var sight = APIServerSight(isSetAside: !isPlaced, isListening: true, isReady: false, words: "")
        do throws(TLSError) {
            let door = try HTTPDoor(origin, trustedCA: authority, patienceSeconds: 3)
            switch door.send("GET", "/readyz", HTTPFields(), []) {
            case .success(let answer):
                // 401 means that it admits no anonymous callers. It answers 403 until it has read its own rules.
                sight.isReady = answer.status == 200 || answer.status == 401
                sight.words = "HTTP status \(answer.status)"
            case .failure(.refused(let reason)): (sight.isListening, sight.words) = (false, reason)
            case .failure(let error): sight.words = "\(error)"
            }
        } catch { sight.words = "\(error)" }
        return sight
    }
}

struct StopAPIServerStep: OrderedStep, HostStep {
    typealias Order = StopAPIServer

    private let host: HostKeeper
    private let places: APIServerPlaces

    init(_ order: Authorised<Ordered<StopAPIServer>>, _ host: HostKeeper) { (self.host, places) = (host, APIServerPlaces(host.folders)) }

    func look() throws(GRPCStatus) -> String? {
        try places.check(host.host.name)
        return places.isSetAside ? places.aside : nil
    }

    func act() throws(GRPCStatus) -> String {
        try host.perform { () throws(SystemError) in try FileSystem.makeDirectories(places.asideFolder) }
        try host.move(places.manifest, to: places.aside)
        return places.aside
    }
}

struct StartAPIServerStep: OrderedStep, HostStep {
    typealias Order = StartAPIServer

    private let host: HostKeeper
    private let places: APIServerPlaces

    init(_ order: Authorised<Ordered<StartAPIServer>>, _ host: HostKeeper) { (self.host, places) = (host, APIServerPlaces(host.folders)) }

    func look() throws(GRPCStatus) -> String? {
        try places.check(host.host.name)
        return places.isPlaced ? places.manifest : nil
    }

    func act() throws(GRPCStatus) -> String {
        try host.move(places.aside, to: places.manifest)
        return places.manifest
    }
}
