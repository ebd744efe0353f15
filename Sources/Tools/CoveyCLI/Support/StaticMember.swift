// This node's member of a stacked control plane: a static pod, which the kubelet runs while its manifest is in place.

import Advice
import CoveyClient
import Glibc
import IO
import JSON
import Linux
import Operations
import Protobuf
import RecoveryModel
import Rules
import Transport

struct StaticMember: Sendable {
    struct State: Sendable {
        var cluster: UInt64
        var revision: Int64
        var members: [(name: String, peerURL: String)]
        var hasAlarm: Bool
    }

    /// In nanoseconds. A kubelet backs off for up to five minutes from a pod that has kept crashing.
    private static let waitMax: UInt64 = 360_000_000_000
    /// For so long no server may have run, because the kubelet may have been about to restart one.
    private static let quietTime: UInt64 = 3_000_000_000

    let name: String
    let peerURL: String
    let data: String
    private let pod: StaticPod
    private let manifest: String
    /// Outside the kubelet's directory, of which it reads every file.
    private let setAside: String

    /// etcd's own image needs data in etcd's format.
    var runsEtcd: Bool { !pod.image.contains("covey") }

    init(manifests: String) throws {
        manifest = manifests + "/etcd.yaml"
        setAside = FileSystem.parent(of: StateDirectory.absolute(manifests)) + "/etcd.yaml.restoring"
        guard let bytes = try FileSystem.readIfExists(manifest) ?? FileSystem.readIfExists(setAside) else {
            throw OperationError(
                .refused,
                text: "there is no \(manifest). If you have moved it away, put it back. "
                    + "If the control plane's etcd is an external cluster, use: \(Remedy.restore)")
        }
        pod = StaticPod(String(decoding: bytes, as: UTF8.self))
        guard let name = pod.flags["name"], let peerURL = pod.flags["initial-advertise-peer-urls"], let data = pod.flags["data-dir"] else {
            throw OperationError(.refused, text: "\(manifest) lacks --name=, --initial-advertise-peer-urls= or --data-dir=")
        }
        self.name = name
        self.peerURL = peerURL
        self.data = data
        guard pod.hostPaths.contains(where: { MountTable.isPath(data, within: $0) }) else {
            throw OperationError(.refused, text: "\(manifest) must mount its --data-dir, \(data), from the same path on this node")
        }
        if let flag = ["wal-dir", "force-new-cluster"].first(where: { String(decoding: bytes, as: UTF8.self).contains("--\($0)") }) {
            throw OperationError(.refused, text: "the restored member would not run with --\(flag). Remove that from \(manifest)")
        }
        for name in try FileSystem.names(in: manifests) where name != "etcd.yaml" && !name.hasPrefix(".") {
            guard case let path = "\(manifests)/\(name)", try FileSystem.statusIfExists(path)?.isRegularFile == true,
                StaticPod(String(decoding: try FileSystem.read(path), as: UTF8.self)).flags["data-dir"] == data
            else { continue }
            throw OperationError(.refused, text: "the kubelet would keep the member running from \(path). Move that out of \(manifests)")
        }
    }

    // MARK: Stopping and starting

    func stop() throws {
        TerminalOutput.error("stopping the member\n")
        if try FileSystem.exists(manifest) { try FileSystem.rename(manifest, to: setAside) }
        var lastSeen = Clock.monotonic()
        try Self.wait("the kubelet has not stopped the member. Its manifest is now \(setAside)") {
            let commands = try FileSystem.names(in: "/proc").filter { Int($0) != nil }.map { CurrentProcess.text("/proc/\($0)/cmdline") }
            if commands.contains(where: { $0.split(separator: "\0").contains("--data-dir=\(data)") }) { lastSeen = Clock.monotonic() }
            return Clock.monotonic() - lastSeen > Self.quietTime
        }
    }

    func start() throws(SystemError) {
        guard try !FileSystem.exists(manifest) else { return }
        TerminalOutput.error("starting the member\n")
        try FileSystem.rename(setAside, to: manifest)
    }

    static func wait(_ failure: String, until isDone: () throws -> Bool) throws {
        let end = Clock.monotonic() + waitMax
        while try !isDone() {
            guard Clock.monotonic() < end else { throw OperationError(text: failure) }
            usleep(200_000)
        }
    }

    // MARK: Asking

    private func credentials(_ prefix: String) -> TLSCredentials {
        guard let ca = pod.flags[prefix + "trusted-ca-file"], let certificate = pod.flags[prefix + "cert-file"],
            let key = pod.flags[prefix + "key-file"]
        else { return .none }
        return TLSCredentials(trustedCA: ca, certificate: certificate, key: key)
    }

    /// Nil unless it serves a linearizable read.
    func state() -> State? { try? readState() }

    /// kubeadm's server certificates also work for clients, unless authentication is enabled.
    func readState() throws(ClientError) -> State {
        var configuration = ClientConfiguration(
            endpoints: (pod.flags["advertise-client-urls"] ?? "").split(separator: ",").map(String.init))
        configuration.tls = credentials("").tls
        return try blockOn { [configuration] () throws(ClientError) -> State in
            let client = try Client(configuration)
            defer { client.close() }
            let read = try await client.kv.range(RangeRequest(key: [0], countOnly: true), CallOptions(deadline: .after(.seconds(3))))
            let members = try await client.members(timeout: .seconds(3)).map { ($0.name, $0.peerURLs.first ?? "") }
            let alarms = try await client.alarms(timeout: .seconds(3))
            return State(
                cluster: read.header?.clusterId ?? 0, revision: read.header?.revision ?? 0, members: members, hasAlarm: !alarms.isEmpty)
        }
    }

    /// The IDs of the members of the cluster that runs at a peer URL; nil if nothing responds there.
    func memberIDs(at url: String) throws -> Set<UInt64>? {
        guard let origin = BlockingHTTPClient.origin(url), let port = Int(origin.port) else { return nil }
        let loop = try EventLoop()
        let source = BlockingHTTPClient.origin(peerURL).map { SourceAddress($0.host) }
        let client = MemberHTTPClient(lazilyOn: loop, credentials("peer-"), from: source)
        let bound = EventLoopBound(loop)
        let mailbox = loop.mailbox
        let thread = BackgroundThread(name: "peer") { bound.value.run() }
        defer {
            mailbox.post {
                client.stop()
                bound.value.stop()
            }
            thread.join()
        }
        guard case .success(let response) = blockOn({ await client.send(origin.host, port, "/members", isTLS: origin.isTLS) }) else {
            return nil
        }
        return response.json?.array.map { Set($0.compactMap { $0["id"]?.uint64 }) }
    }
}
