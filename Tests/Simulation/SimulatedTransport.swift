// The peer transport of one process, on the simulated network.

import Compatibility
import Primitives
import Raft
import RaftTransport
import Replica

final class SimulatedTransport: ReplicaTransport {
    private let process: SimulatedProcess
    private let world: SimulatedCluster
    private let id: MemberID

    init(_ process: SimulatedProcess) { (self.process, world, id) = (process, process.world, process.host.id) }

    // There are no connections, and a snapshot arrives all at once.
    let isReceivingSnapshot = false
    func setPeer(_ id: MemberID, urls: [String]) {}
    func removePeer(_ id: MemberID) {}
    func cancelSnapshots(_ reason: String) {}
    func flush() {}
    func stop() {}

    func activeSince(_ peer: MemberID) -> UInt64? { world.host(peer).isUp && !world.network.isCut(from: id, to: peer) ? 0 : nil }

    func queuedBytes(to peer: MemberID) -> Int { world.network.queuedBytes(on: .init(from: id, to: peer), now: process.now) }

    /// Some members then issue the other form of token.
    var etcdPeerVersions: [ClusterVersion] { id.rawValue % 2 == 1 ? [.firstWithPreviousIndexTokens] : [] }

    func send(_ messages: [Message]) {
        for message in messages where process.isAlive && message.to != .none && process.peer?.isRemoved(message.to) == false {
            world.oracle.sends(message)
            world.fireTrigger(on: message)
            // Heartbeats and votes have a connection of their own, so they do not wait behind entries.
            let bytes = message.kind == .append || message.kind == .propose ? message.entries.reduce(0) { $0 + $1.weight } : nil
            if message.kind == .append, !message.entries.isEmpty { checkPacing(to: message.to) }
            // Forwarded proposals are never doubled. Members use TCP, and a second copy would append the entry twice.
            for _ in 0..<(message.kind != .propose && world.isFaulty && world.random.chance(world.plan.duplicatePercent, in: 100) ? 2 : 1) {
                world.transmit(from: process, to: message.to, bytes: bytes) { [self] in deliver(message, to: $0) { $0.received(message) } }
            }
            guard world.network.isCut(from: id, to: message.to), world.random.chance(1, in: 4) else { continue }
            process.input { [process] in process.peer?.unreachable(message.to) }
        }
    }

    private func checkPacing(to peer: MemberID) {
        // A read from the WAL may have started while there was room, and brings two appends.
        let limit = world.plan.peerQueueBytes + 6 * world.plan.appendBytesMax
        guard world.plan.sickness != nil, queuedBytes(to: peer) > limit else { return }
        world.fail("\(id) sends entries to \(peer) behind a queue of \(queuedBytes(to: peer)) bytes")
    }

    private func deliver(_ message: Message, to receiver: SimulatedProcess, _ take: (any PeerTransportDelegate) -> Void) {
        guard let peer = receiver.peer else { return }
        world.note("\(message.from) -> \(message.to) \(Self.describe(message))")
        guard !peer.isRemoved(id) else { return world.expel(id) }
        take(peer)
        guard let replica = receiver.replica, replica.raft.rejections > 0 else { return }
        world.fail("\(message.to) rejects a message of \(id): \(replica.raft.lastRejection)")
    }

    func sendSnapshot(_ message: Message, database: any SnapshotDatabaseSource) {
        guard process.isAlive, let image = database as? SimulatedStore.Image else { return }
        let ended = once(timeout: 100_000, or: false) { [process] in process.peer?.snapshotSent(to: message.to, ok: $0) }
        var sent = message
        if world.breakage == .sendsStaleSnapshots, let state = process.replica?.state { sent.snapshot?.metadata.index = state.appliedIndex }
        world.transmit(from: process, to: message.to) { [self] receiver in
            deliver(sent, to: receiver) { peer in
                let path = "incoming-\(world.newID())"
                receiver.host.disk.databases[path] = image.store
                // An etcd leader sends an image, and takes no part in repairs.
                let isImage = receiver.replica != nil && id.rawValue % 2 == 0
                peer.receivedSnapshot(sent, isImage ? .image(path: path) : .store(directory: path))
                ended(true)
            }
        }
    }

    func fetch(_ request: PeerRequest, _ done: @escaping (PeerResult) -> Void) {
        let endpoint: PeerEndpoint =
            switch request.path {
            case "/leases": .leaseKeepAlive(body: request.body)
            case "/leases/internal": .leaseTimeToLive(body: request.body)
            case "/covey/ack-watermark": .ackWatermark(body: request.body)
            case "/covey/revisions": .revisions(body: request.body)
            case "/covey/store": .store(body: request.body)
            default: world.fail("\(request.path) is not simulated")
            }
        guard let target = world.hosts.first(where: { $0.record.peerURLs == request.urls }) else {
            world.fail("no host at \(request.urls)")
        }
        let ended = once(timeout: min(Int(request.timeout / 1_000), 200_000), or: .failure(PeerFailure(description: "timeout")), done)
        world.transmit(from: process, to: target.id) { [world, id] receiver in
            receiver.peer?.serveEndpoint(endpoint) { response in
                let result = PeerResult.success(PeerResponse(status: response.status, cluster: nil, body: response.body))
                world.transmit(from: receiver, to: id) { _ in ended(result) }
            }
        }
    }

    /// Returns a function that passes its first result to `done`, on this process's loop.
    private func once<Value>(timeout: Microseconds, or failure: Value, _ done: @escaping (Value) -> Void) -> (Value) -> Void {
        var pending: Optional = done
        let end = { [process] (value: Value) in if let done = pending.take() { process.input { done(value) } } }
        world.schedule(at: process.now + timeout) { end(failure) }
        return end
    }

    private static func describe(_ message: Message) -> String {
        var text = "\(message.kind) term=\(message.term) index=\(message.index) logTerm=\(message.logTerm)"
        if !message.entries.isEmpty { text += " entries=\(message.entries.map { "\($0.index)@\($0.term)" })" }
        if message.commit > 0 { text += " commit=\(message.commit)" }
        if message.reject { text += " reject hint=\(message.rejectHint)" }
        if let snapshot = message.snapshot { text += " snapshot=\(snapshot.metadata.index)@\(snapshot.metadata.term)" }
        return text
    }
}

extension SimulatedCluster {
    /// Carries a packet over the network, and runs `receive` on the loop of whichever process runs on the target by then.
    /// `bytes`: its size, if it is subject to the link's bandwidth.
    func transmit(from sender: SimulatedProcess, to target: MemberID, bytes: Int? = nil, _ receive: @escaping (SimulatedProcess) -> Void) {
        let (link, host) = (SimulatedNetwork.Link(from: sender.host.id, to: target), host(target))
        guard sender.isAlive, let delay = network.delay(on: link, plan: plan) else { return }
        func arrive() { if let process = host.process { process.input { receive(process) } } }
        let carried = bytes.flatMap { network.carry($0, on: link, now: sender.now) }
        schedule(at: carried.map { $0 + plan.delayMax } ?? sender.now + delay) { [self] in
            let end = max(network.stallEnd(on: link, now: now) ?? 0, host.peerInputPausedUntil)
            if end > now { schedule(at: end, arrive) } else { arrive() }
        }
    }
}
