// Stops and starts the Kubernetes API server on this host. It is a static pod, so its manifest is moved out of the kubelet's directory
// and back.

import AgentProtocol
import HTTP1
import Host
import Inventory
import Linux
import Protobuf
import RecoveryModel
import Rules
import Transport

extension AgentPB.APIServerRequest: StepRequest {}

/// The paths that kubeadm uses.
struct APIServerPaths: Sendable {
    private let directory: String
    private static let file = "kube-apiserver.yaml"

    private let environment: HostEnvironment

    init(_ machine: Machine) { (directory, environment) = (machine.paths.kubernetes, machine.environment) }

    var manifest: String { "\(directory)/manifests/\(Self.file)" }
    /// On the same file system, so that a rename is enough.
    var asideDirectory: String { directory + "/set-aside-by-covey" }
    var aside: String { "\(asideDirectory)/\(Self.file)" }
    private var ca: String { directory + "/pki/ca.crt" }

    var isManifestActive: Bool { environment.disk.mayExist(manifest) }
    var isSetAside: Bool { environment.disk.mayExist(aside) }

    /// If there are two manifests, an operator must decide which one is right.
    func check(_ host: String) throws(AgentError) {
        guard isManifestActive || isSetAside else {
            throw AgentError(.refused, "\(host) has no API server: \(manifest) does not exist")
        }
        guard !isManifestActive || !isSetAside else {
            throw AgentError(.refused, "\(host) has both \(manifest) and \(aside); remove the one that should not be used")
        }
    }

    /// Probes the API server, and blocks. Nil if there is none.
    func probe() -> AgentPB.APIServerState? {
        guard isManifestActive || isSetAside else { return nil }
        let bytes: [UInt8]
        do throws(SystemError) { bytes = try environment.disk.read(isManifestActive ? manifest : aside) } catch {
            // The server may be running, so it must not count as stopped.
            return AgentPB.APIServerState(isSetAside: !isManifestActive, isListening: true, isReady: false, details: "\(error)")
        }
        let pod = StaticPod(String(decoding: bytes, as: UTF8.self))
        let address = [pod.flags["bind-address"], pod.flags["advertise-address"]].compactMap(\.self).first { !AddressText.isWildcard($0) }
        let origin = HTTPOrigin(isTLS: true, host: address ?? "127.0.0.1", port: pod.flags["secure-port"] ?? "6443")
        var state = AgentPB.APIServerState(isSetAside: !isManifestActive, isListening: true, isReady: false)
        switch environment.network.httpStatus(origin, "/readyz", trustedCA: ca) {
        case .success(let status):
            // 401 means that it admits no anonymous callers. It responds with 403 until it has read its own rules.
            state.isReady = status == 200 || status == 401
            state.details = "HTTP status \(status)"
        case .failure(.refused(let reason)): (state.isListening, state.details) = (false, reason)
        case .failure(let error): state.details = "\(error)"
        }
        return state
    }
}

struct StopAPIServerStep: SynchronousStep {
    static let method = RPC.Agent.stopAPIServer
    static func name(_ request: AgentPB.APIServerRequest) -> String { "stop-api-server" }

    let host: ManagedHost
    private let places: APIServerPaths

    init(_ request: AuthorizedRequest<AgentPB.APIServerRequest>, _ host: ManagedHost) {
        self.host = host
        places = APIServerPaths(host.machine)
    }

    func alreadyDone() throws(AgentError) -> String? {
        try places.check(machine.name)
        return places.isSetAside ? places.aside : nil
    }

    func act() throws(AgentError) -> String {
        try machine.perform { () throws(SystemError) in try machine.disk.makeDirectories(places.asideDirectory) }
        try machine.move(places.manifest, to: places.aside)
        return places.aside
    }
}

struct StartAPIServerStep: SynchronousStep {
    static let method = RPC.Agent.startAPIServer
    static func name(_ request: AgentPB.APIServerRequest) -> String { "start-api-server" }

    let host: ManagedHost
    private let places: APIServerPaths

    init(_ request: AuthorizedRequest<AgentPB.APIServerRequest>, _ host: ManagedHost) {
        self.host = host
        places = APIServerPaths(host.machine)
    }

    func alreadyDone() throws(AgentError) -> String? {
        try places.check(machine.name)
        return places.isManifestActive ? places.manifest : nil
    }

    func act() throws(AgentError) -> String {
        try machine.move(places.aside, to: places.manifest)
        return places.manifest
    }
}
