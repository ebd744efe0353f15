// Reaches a port of a cluster's host directly, or else through SSH to that host (ADR 53).

import Glibc
import IO
import Inventory
import Linux
import Operations

final class SSHRouter: ConnectionRouter {
    private struct Route: Sendable {
        var host: Inventory.Host
        var ssh: SSHTransport
        /// By port, where the relay finds it if not at the advertised address.
        var localAddresses: [Int: String] = [:]
        /// For all other ports.
        var localAddress: String?
    }

    private struct State {
        /// By address.
        var routes: [String: Route] = [:]
        /// By the host's main address.
        var tunnels: [String: SSHTunnel] = [:]
        /// "ADDRESS PORT" of those that only a tunnel has reached.
        var indirect: Set<String> = []
        var probed: Set<String> = []
    }

    private enum Attempt: Sendable {
        case direct(PreparedConnection)
        case relayed(PreparedConnection)
    }

    static let shared = SSHRouter()

    /// In nanoseconds. SSH is started only if a direct attempt has not succeeded by then.
    private static let headStart: UInt64 = 300_000_000
    private static let pollInterval: UInt64 = 10_000_000
    private static let retryInterval: UInt64 = 2_000_000_000
    /// Many refused logins could lock the user out.
    private static let intervalAfterRefusal: UInt64 = 300_000_000_000
    private static let loginTimeMax: UInt64 = 15_000_000_000

    private let state = Mutex(State())

    /// `hosts` must come from this machine's inventory or from a verified record.
    func add(_ hosts: [Inventory.Host], of inventory: Inventory?, _ ssh: SSHTransport) {
        let remote = hosts.filter { !AddressText.isLoopback($0.address) }
        guard ssh.runsScripts, !remote.isEmpty else { return }
        for host in remote {
            let behindNAT = inventory.flatMap { ListenAddresses(of: host, in: $0).behindNAT }
            var route = Route(host: host, ssh: ssh, localAddress: behindNAT.map(AddressText.reaching))
            route.localAddresses[host.clientPort] = inventory?.localAddress(host, .client)
            route.localAddresses[host.peerPort] = inventory?.localAddress(host, .peer)
            state.withLock { state in for address in [host.address, host.peerAddress] { state.routes[address] = route } }
        }
        ConnectionRouting.use(self)
    }

    /// Finds out how the hosts are reached, because a login can take longer than a call waits. Hosts that are down delay it little.
    /// With `endpoints`, only the hosts with these client URLs are tried.
    func prepare(endpoints: [Substring]? = nil) {
        let hosts = state.withLock { state in
            state.routes.values.map(\.host).filter { endpoints?.contains($0.clientURL[...]) != false }
                .filter { state.probed.insert($0.address).inserted }
        }
        let results = BlockingQueue<Bool>()
        for host in hosts {
            BackgroundThread.detach(name: "route") { [self] in
                let socket = bestEffort { try connect(host.address, host.instance.agentPort, timeout: Self.loginTimeMax) }
                if let socket { close(socket) }
                results.push(socket != nil)
            }
        }
        let began = Clock.monotonic()
        var end = began + Self.loginTimeMax
        var remaining = hosts.count
        while remaining > 0, case let now = Clock.monotonic(), now < end, let finished = results.takeAll(atMost: end - now) {
            remaining -= finished.count
            // The other hosts get as long again as the first one has needed.
            if finished.contains(true) { end = min(end, 2 * Clock.monotonic() - began) }
        }
    }

    /// Call this after Covey was installed on hosts, which could have no relay before.
    func retry() {
        state.withLock { state in
            state.tunnels = state.tunnels.filter { if case .open = $0.value.state { true } else { false } }
            state.probed = []
        }
    }

    // MARK: Connecting

    /// Once a tunnel is open, it also leads to other addresses, such as the former hosts of a cluster that is restored.
    func handles(_ host: String) -> Bool {
        state.withLock { $0.routes[host] != nil } || !AddressText.isLoopback(host) && anyOpenTunnel != nil
    }

    private var anyOpenTunnel: SSHTunnel? {
        state.withLock { $0.tunnels.values.first { if case .open = $0.state { true } else { false } } }
    }

    func connect(_ host: String, _ port: Int, timeout: UInt64) throws(SystemError) -> Int32 {
        let began = Clock.monotonic()
        let route = state.withLock { $0.routes[host] }
        let key = "\(host) \(port)"
        let attempts = BlockingQueue<Attempt>()
        BackgroundThread.detach(name: "connect") {
            let prepared = PreparedConnection { () throws(SystemError) in
                try Socket.openDirectly([host], port, timeout: min(timeout, 3_000_000_000))
            }
            attempts.push(.direct(prepared))
        }
        let headStart = state.withLock { $0.indirect.contains(key) } ? 0 : min(Self.headStart, timeout / 4)
        var directFailure: SystemError?
        var tunnel: SSHTunnel?
        var isRelaying = false
        while Clock.monotonic() < began + timeout {
            if !isRelaying, directFailure != nil || Clock.monotonic() >= began + headStart {
                tunnel = tunnel ?? route.map(self.tunnel) ?? anyOpenTunnel
                if case .open(let multiplexer)? = tunnel?.state {
                    isRelaying = true
                    let addresses = [route?.localAddresses[port] ?? route?.localAddress].compactMap(\.self).filter { $0 != host } + [host]
                    BackgroundThread.detach(name: "connect") {
                        let prepared = PreparedConnection { () throws(SystemError) in
                            try multiplexer.open(addresses, port, timeout: timeout)
                        }
                        attempts.push(.relayed(prepared))
                    }
                } else if let directFailure, !Self.isWorthWaiting(for: tunnel, timeout: timeout) {
                    throw Self.explaining(directFailure, tunnel, route)
                }
            }
            for attempt in attempts.takeAll(atMost: Self.pollInterval) ?? [] {
                switch attempt {
                case .direct(let prepared):
                    do throws(SystemError) { return try prepared.take() } catch { directFailure = error }
                case .relayed(let prepared):
                    let socket = try prepared.take()
                    state.withLock { _ = $0.indirect.insert(key) }
                    return socket
                }
            }
        }
        throw Self.explaining(directFailure ?? SystemError("connect", host, code: ETIMEDOUT), tunnel, route)
    }

    private func tunnel(_ route: Route) -> SSHTunnel {
        state.withLock { state in
            if let known = state.tunnels[route.host.address] {
                switch known.state {
                case .starting, .open: return known
                case .failed(let error, let time):
                    let wasRefused = error.kind == .refused && error.cause != .unreachable
                    if Clock.monotonic() < time + (wasRefused ? Self.intervalAfterRefusal : Self.retryInterval) { return known }
                case .ended: break
                }
            }
            let new = SSHTunnel(to: route.host, route.ssh)
            state.tunnels[route.host.address] = new
            return new
        }
    }

    /// Where a firewall drops SSH, only the first calls wait for it.
    private static func isWorthWaiting(for tunnel: SSHTunnel?, timeout: UInt64) -> Bool {
        guard let tunnel, case .starting = tunnel.state else { return false }
        return Clock.monotonic() < tunnel.startedAt + timeout
    }

    /// SSH is mentioned if it may be the only route, and has failed for a reason of its own.
    private static func explaining(_ direct: SystemError, _ tunnel: SSHTunnel?, _ route: Route?) -> SystemError {
        guard let tunnel, case .failed(let failure, _) = tunnel.state else { return direct }
        let usesProxy = route?.ssh.usesJumpHost == true || tunnel.usedProxy
        let hostResponds = failure.cause != .unreachable || tunnel.wasPortClosed
        guard usesProxy || direct.code != ECONNREFUSED && hostResponds else { return direct }
        let reason = failure.text.split(whereSeparator: \.isWhitespace).joined(separator: " ")
        return SystemError(direct.call, direct.subject, code: direct.code, detail: "\(direct.reason), and over SSH: \(reason)")
    }
}

extension InventoryFile {
    /// Lets this process reach the cluster's hosts, wherever it runs. It makes no connection.
    func addRoutes(_ directory: StateDirectory) {
        let own = HostFileRenderer.configurationDirectory(inventory.name)
        guard FileSystem.parent(of: StateDirectory.absolute(path)) != own else {
            // A command that needs the host's name reports why it is unreadable.
            let name = bestEffort { try FileSystem.read(own + "/host") } ?? []
            return inventory.routeToOwnPorts(of: String(decoding: name, as: UTF8.self))
        }
        // The same goes for the record.
        let recorded = bestEffort { try OperatorFiles(inventoryPath: path, directory: directory).knownRecord()?.hosts } ?? nil
        SSHRouter.shared.add((recorded ?? []) + inventory.hosts, of: inventory, SSHTransport(self, directory, remoteShell: ""))
    }
}
