// covey-fuzz: sends the members of a running cluster anything that a client, a script or an attacker might send, as fast as one thread can.
// Tests/Fuzz/test_cluster_fuzzing.py starts the cluster and covey-fuzz, and verifies the cluster's consistency afterwards.
//
//     covey-fuzz --seed 1 --seconds 10 --members 127.0.0.1:2379,... [--peers 127.0.0.1:2380,...] [--cluster ID --ids ID,...]
//                [--token T]...  [--calls N]  [--without /Method,...]
//
// The same seed makes the same requests in the same order; how they interleave depends on the cluster.

import Glibc
import Primitives
import Protobuf
import TestSupport

@main enum FuzzMain {
    static func main() {
        signal(SIGPIPE, SIG_IGN)
        var options: [String: [String]] = [:]
        var words = CommandLine.arguments.dropFirst()
        while let name = words.popFirst(), let value = words.popFirst() { options[name, default: []].append(value) }
        func list(_ name: String) -> [String] {
            (options[name] ?? []).flatMap { $0.split(separator: ",").map(String.init) }
        }
        func number(_ name: String) -> UInt64? { options[name]?.last.flatMap { UInt64($0) } }
        let members = list("--members").compactMap(FuzzAddress.init)
        guard !members.isEmpty else {
            print("covey-fuzz: --members is required: the members' client addresses, as HOST:PORT,HOST:PORT")
            exit(2)
        }
        let seed = number("--seed") ?? UInt64.random(in: 0...UInt64(UInt32.max))
        print("seed \(seed)")
        var run = FuzzRun(
            members, peers: list("--peers").compactMap(FuzzAddress.init), seed: seed, tokens: options["--token"] ?? [],
            without: list("--without"), cluster: number("--cluster") ?? 0, ids: list("--ids").compactMap { UInt64($0) })
        exit(run.go(seconds: number("--seconds") ?? 10, callsMax: number("--calls") ?? .max) ? 0 : 1)
    }
}

func monotonic() -> UInt64 {
    var time = timespec()
    unsafe clock_gettime(CLOCK_MONOTONIC, &time)
    return UInt64(time.tv_sec) * 1_000_000_000 + UInt64(time.tv_nsec)
}

/// Connections to every port at once, each kept as busy as it can be.
struct FuzzRun {
    private var lines: [any FuzzConnection]
    private let peers: Int

    init(_ members: [FuzzAddress], peers: [FuzzAddress], seed: UInt64, tokens: [String], without: [String], cluster: UInt64, ids: [UInt64])
    {
        var random = SeededRandom(seed: seed)
        lines = []
        for member in members {
            for _ in 0..<4 { lines.append(GRPCFuzzConnection(member, GRPCCallGenerator(seed: random.next(), tokens, without: without))) }
            if without.isEmpty { lines.append(HTTP1FuzzConnection(member, GatewayRequestGenerator(seed: random.next(), tokens))) }
        }
        for peer in peers { lines.append(HTTP1FuzzConnection(peer, PeerRequestGenerator(seed: random.next(), cluster: cluster, ids: ids))) }
        self.peers = peers.count
    }

    /// False when a member cannot be reached any more.
    mutating func go(seconds: UInt64, callsMax: UInt64) -> Bool {
        let began = monotonic()
        let deadline = began + seconds * 1_000_000_000
        var now = began
        var (sent, reportedAt) = (UInt64(0), began)
        var polls = lines.map { _ in pollfd() }
        while now < deadline, sent < callsMax {
            for line in lines where !line.isConnected {
                if !line.connect() {
                    print("\(line.address) cannot be reached any more, after \(sent) calls")
                    return false
                }
            }
            for (i, line) in lines.enumerated() {
                line.fill(now: now)
                polls[i] = pollfd(
                    fd: line.descriptor, events: Int16(POLLIN) | (line.wantsToWrite ? Int16(POLLOUT) : 0), revents: 0)
            }
            _ = unsafe poll(&polls, nfds_t(polls.count), 20)
            now = monotonic()
            for (i, line) in lines.enumerated() where polls[i].revents != 0 { line.work(now: now) }
            sent = lines.reduce(0) { $0 + $1.sent }
            if now - reportedAt > 10_000_000_000 {
                reportedAt = now
                print("\(sent) calls, \(sent * 1_000_000_000 / (now - began)) a second")
                fflush(nil)
            }
        }
        let responded = lines.reduce(0) { $0 + $1.responded }, taken = lines.reduce(0) { $0 + $1.succeeded }
        print(
            "\(sent) calls in \((now - began) / 1_000_000) ms, \(sent * 1_000_000_000 / max(1, now - began)) a second; "
                + "\(responded) responses, \(taken) of them with a message")
        return true
    }
}
