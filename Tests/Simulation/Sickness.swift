// A run in which a minority is sick in one way, and nothing else goes wrong. The clients of the other members must be served: writes of
// every size commit, and leases that are renewed live. If all members are equally sick, they must not keep passing the leadership around.

import GRPC
import Primitives
import Protobuf

enum Sickness: CaseIterable {
    case slowWAL, hungWAL, slowStore, hungStore, slowLink, blackHole, starvedCPU
}

final class SicknessChecker {
    private enum Probe: CaseIterable { case smallWrite, largeWrite, renewal }

    private static let onset: Microseconds = 400_000
    /// In ticks: the longest time without a success. An election takes up to 20, and one with split votes twice that.
    private static let outageMax = 70
    private static let timeoutTicks = 30
    private static let largeBytes = 1_200
    private static let slowBytesPerSecond = 2_000

    private let world: SimulatedCluster
    private let sickness: Sickness
    private var sick: [SimulatedHost] = []
    private var lease: Int64?
    private var succeededAt: [Probe: Microseconds] = [:]

    init(_ world: SimulatedCluster, _ sickness: Sickness) {
        self.world = world
        self.sickness = sickness
    }

    func start() { world.schedule(at: Self.onset, begin) }

    private func begin() {
        guard let leader = world.leader else { return world.schedule(at: world.now + world.plan.tick, begin) }
        // The lease outlasts any outage that is allowed, but not the run.
        let grant = LeaseGrantRequest(ttl: 1)
        world.call(leader.id, RPC.Lease.leaseGrant, grant, timeout: 100_000) { [self] (result: Result<LeaseGrantResponse, GRPCStatus>) in
            world.schedule(at: world.now) { [self] in
                guard case .success(let response) = result else { return begin() }
                lease = response.id
                strike(leader)
            }
        }
    }

    private func strike(_ leader: SimulatedHost) {
        let isEveryoneSick = [.slowWAL, .slowStore, .slowLink].contains(sickness) && world.random.chance(1, in: 4)
        let followers = world.hosts.filter { $0 !== leader }.shuffled(using: &world.random)
        let order = world.random.chance(2, in: 3) ? [leader] + followers : followers
        sick = isEveryoneSick ? world.hosts : Array(order.prefix(world.draw(1...(world.hosts.count - 1) / 2)))
        world.note("\(sickness) strikes \(sick.map(\.id))")
        let delay = world.draw(5 * world.plan.tick...25 * world.plan.tick)
        for host in sick { infect(host, delay: delay) }

        guard isEveryoneSick else {
            for probe in Probe.allCases {
                succeededAt[probe] = world.now
                send(probe)
            }
            return
        }
        // Over slow links, two members hand over. If a successor loses its election, a former leader returns and has to try again.
        let count = { [self] in sickness == .slowLink ? world.oracle.successions : world.oracle.terms }
        let before = count()
        world.schedule(at: world.plan.faultTime - 1) { [self] in
            let changes = count() - before
            if changes > (sickness == .slowLink ? 2 : 0) {
                world.fail("\(changes) leader changes among members that all have a \(sickness)")
            }
        }
    }

    private func infect(_ host: SimulatedHost, delay: Microseconds) {
        switch sickness {
        case .slowWAL: host.walDisk.delay = delay
        case .hungWAL: host.walDisk.hungUntil = world.plan.faultTime
        case .slowStore: host.storeDisk.delay = delay
        case .hungStore: host.storeDisk.hungUntil = world.plan.faultTime
        case .slowLink: world.network.throttle(host.id, bytesPerSecond: Self.slowBytesPerSecond)
        case .blackHole: world.network.split([host.id], from: world.hosts.map(\.id), bothWays: true)
        case .starvedCPU: starve(host)
        }
    }

    private func starve(_ host: SimulatedHost) {
        guard world.isFaulty else { return }
        host.pause(until: world.now + world.draw(world.plan.tick...12 * world.plan.tick))
        world.schedule(at: host.pausedUntil + 3_000) { [self] in starve(host) }
    }

    private func send(_ probe: Probe) {
        guard world.isFaulty else { return }
        let outage = (world.now - succeededAt[probe]!) / world.plan.tick
        // A leader cannot know of a write that is still crossing its link, nor whether its successor's link is slow too.
        let transit = sickness == .slowLink ? Self.largeBytes * 1_000_000 / Self.slowBytesPerSecond / world.plan.tick : 0
        // A write that was lost with one sick leader reaches the next one only after its client has timed out.
        let retries = sickness == .slowLink ? Self.timeoutTicks * (sick.count - 1) : 0
        if outage > Self.outageMax + transit * sick.count + retries {
            world.fail("no progress: no \(probe) for \(outage) ticks, while \(sick.map(\.id)) have a \(sickness)")
        }

        let target = world.hosts.filter { host in !sick.contains { $0 === host } }.randomElement(using: &world.random)!.id
        let timeout = Self.timeoutTicks * world.plan.tick
        guard probe != .renewal else { return renew(on: target, timeout: timeout) }
        let put = PutRequest(key: [0x70], value: Bytes(repeating: 1, count: probe == .smallWrite ? 1 : Self.largeBytes))
        world.call(target, RPC.KV.put, put, timeout: timeout) { [self] (result: Result<PutResponse, GRPCStatus>) in
            if case .success = result { ended(probe, succeeded: true) } else { ended(probe, succeeded: false) }
        }
    }

    private func renew(on target: MemberID, timeout: Microseconds) {
        var isOver = false
        world.schedule(at: world.now + timeout) { [self] in if !exchange(&isOver, with: true) { ended(.renewal, succeeded: false) } }
        world.call(target) { [self] server in
            let stream = SimulatedStream(server, RPC.Lease.leaseKeepAlive) { [self] (_, response: LeaseKeepAliveResponse) in
                if response.ttl <= 0, world.isFaulty { world.fail("no progress: a lease that was renewed has expired") }
                if !exchange(&isOver, with: true) { ended(.renewal, succeeded: true) }
            }
            stream.write(LeaseKeepAliveRequest(id: lease!), isLast: true)
        }
    }

    private func ended(_ probe: Probe, succeeded: Bool) {
        if succeeded { succeededAt[probe] = world.now }
        world.schedule(at: world.now + world.draw(world.plan.tick...3 * world.plan.tick)) { [self] in send(probe) }
    }
}
