// One run of the server on a simulated host: the production event loop, replica and gRPC services, from start to crash. This class plays
// the kernel. It decides when the loop runs, how fast the clock advances, and when background work completes.

import API
import Formats
import GRPC
import HTTPAPI
import Linux
import MVCC
import Primitives
import Protobuf
import Raft
import RaftTransport
import Replica
import StateMachine
import Transport

final class SimulatedProcess: LoopSimulation {
    let host: SimulatedHost
    let world: SimulatedCluster
    /// A process can die in the middle of an iteration. Its code then runs to the end of that, but nothing that it does has any effect.
    private(set) var isAlive = true
    private(set) var replica: Replica?
    private(set) var api: ClientAPI?
    /// The receiver of peer traffic: the replica, or the store repair.
    private(set) var peer: (any PeerTransportDelegate)?
    private(set) var storage: SimulatedStorage!
    private(set) var checker: ReplicaChecker?
    var streams: [SimulatedStream] = []

    private var loop: EventLoop!
    private var inbox: [() -> Void] = []
    private var nextWake = Microseconds.max
    /// The time up to which the thread has been working. It runs ahead of the world's during an iteration.
    private var busyUntil: Microseconds = 0
    private var workersBusyUntil: [ObjectIdentifier: Microseconds] = [:]
    /// The monotonic clocks of different machines are unrelated.
    private let clockOffset: Microseconds

    init(_ host: SimulatedHost) {
        (self.host, world) = (host, host.world)
        clockOffset = world.draw(100...1_000_000) * 1_000_000
        loop = EventLoop(simulation: self)
        storage = SimulatedStorage(self)
        input { [self] in attempt(host.disk.damage == nil ? open : repair) }
    }

    // MARK: - The server

    private func attempt(_ step: () throws -> Void) {
        do { try step() } catch { stopped("cannot start: \(error)") }
    }

    /// Only a disk error that was injected may stop a member.
    func stopped(_ reason: String) {
        guard isAlive else { return }
        if storage.hasFailed { world.crash(host) } else { world.fail("\(host.id) \(reason)") }
    }

    private func repair() throws {
        let repair = try StoreRepair(
            SimulatedDamagedStore(storage: storage), storage, loop: loop, settings: world.makeSettings(for: host.id),
            hasher: PlainPasswords(),
            log: { [self] in log($0, $1) }
        ) { [self] outcome in
            guard case .repaired = outcome else { return stopped("cannot repair its store: \(outcome)") }
            world.summary.count(.repairs)
            attempt(open)
        }
        peer = repair
        repair.start(SimulatedTransport(self))
    }

    private func open() throws {
        let settings = world.makeSettings(for: host.id)
        let recovered = try RecoveredStorage(storage, loop: loop, hasher: PlainPasswords()) {
            ($0.lease.minimumTTL, $0.lease.electionTimeout, $0.learnersMax) = (1, Nanoseconds(settings.electionTimeout), 2)
        }
        let replica = Replica(recovered, settings: settings, loop: loop)
        let api = ClientAPI(member: replica, server: HTTPServer(loop: loop, router: GRPCRouter()), hasher: PlainPasswords())
        replica.peers.endpoints =
            PeerEndpoints(member: replica, cluster: api.cluster, maintenance: api.maintenance, leases: api.leases).serve
        // On every second member, two changes already count as a large revision.
        if host.id.rawValue % 2 == 0 { replica.applier.hub.sliceWeight = 250 }
        replica.applier.hub.plantsProgressBelowStart = world.breakage == .progressBelowStart
        (self.replica, self.api, peer) = (replica, api, replica.peers)
        checker = ReplicaChecker(self, replica)
        if world.breakage == .expiresEarly { loop.atEndOfIteration { [unowned self] in if isAlive { expireEarly() } } }
        replica.start(SimulatedTransport(self))
    }

    private func expireEarly() {
        guard let state = replica?.state, replica?.leadership.isEstablished == true else { return }
        for lease in state.lessor.takeExpired(now: state.clock.now + 300 * .millisecond, max: 64) {
            call(RPC.Lease.leaseRevoke, LeaseRevokeRequest(id: lease.rawValue))
        }
    }

    /// Stops as on SIGTERM.
    func shutDown() {
        replica?.leadership.resign { [self] in
            input { [self] in
                replica?.stop()
                if isAlive { world.crash(host) }
            }
        }
    }

    func kill() {
        isAlive = false
        storage.losePower()
        world.deadProcesses.append(self)
    }

    /// Breaks the reference cycles of a dead process, which a real one leaves to the kernel.
    func free() {
        for stream in streams { stream.cancel() }
        replica?.halt("killed")
        replica?.peers.endpoints = { _, _ in }
        loop.discardWork()
        (inbox, checker, api, peer, replica, storage, loop) = ([], nil, nil, nil, nil, nil, nil)
    }

    func log(_ message: String, _ fields: LogFieldList) { world.log(host.id, message + fields.map { " \($0)=\($1)" }.joined()) }

    // MARK: - Scheduling

    var now: Microseconds { max(world.now, busyUntil) }

    /// Blocks the thread.
    func spend(_ time: Microseconds) { busyUntil = now + time }

    /// Runs `body` in the loop's next iteration, like a socket's handler.
    func input(_ body: @escaping () -> Void) {
        guard isAlive else { return }
        inbox.append(body)
        wakeSoon()
    }

    /// Runs `body` like another thread of this process, and wakes the loop for what it has posted.
    func inBackground(after delay: Microseconds, _ body: @escaping () -> Void) {
        world.schedule(at: now + delay) { [self] in
            if isAlive { body() }
            wakeSoon()
        }
    }

    func wakeSoon() { wake(at: world.now + world.draw(0...world.plan.iterationDelayMax)) }

    private func wake(at wanted: Microseconds) {
        let time = max(wanted, now, host.pausedUntil)
        guard isAlive, time < nextWake else { return }
        nextWake = time
        world.schedule(at: time) { [self] in if isAlive, nextWake == time { iterate() } }
    }

    private func iterate() {
        nextWake = .max
        guard max(host.pausedUntil, busyUntil) <= world.now else { return wake(at: world.now) }
        loop.iterate {
            for body in exchange(&inbox, with: []) where isAlive { body() }
            return true
        }
        spend(5)
        if isAlive { checker?.checkView() }
        if let due = loop.nextIteration { wake(at: Int((due + 999) / 1_000) - clockOffset) }
    }

    // MARK: - LoopSimulation

    /// The thread is sometimes preempted, which ends the time slice of whatever it is doing.
    func readClock() -> UInt64 {
        if world.isFaulty, world.random.chance(1, in: replica?.applier.isInsideEntry == true ? 4 : world.plan.preemptionOneIn) {
            spend(world.draw(300...2_500))
        }
        return UInt64(clockOffset + now) * 1_000
    }

    func readWallClock() -> UInt64 { UInt64(1_700_000_000_000_000 + now) * 1_000 }
    func randomNumber() -> UInt64 { world.random.next() }

    func run(on worker: Worker, _ task: @escaping () -> Void) {
        let end =
            max(now, workersBusyUntil[ObjectIdentifier(worker)] ?? 0) + world.draw(1...(world.isFaulty ? world.plan.workerDelayMax : 200))
        workersBusyUntil[ObjectIdentifier(worker)] = end
        inBackground(after: end - now, task)
    }
}

/// A stand-in for password hashing, which would be too slow here. Nothing depends on the hashes.
private struct PlainPasswords: PasswordHasher {
    func hash(_ password: Bytes) -> Bytes? { password }
    func matches(_ password: Bytes, hash: Bytes) -> Bool { password == hash }
}
