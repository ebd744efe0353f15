// Probes many ports from one host in parallel, each on its own thread.

import AgentProtocol
import Crypto
import Glibc
import Inventory
import Linux
import Primitives
import Protobuf

package enum ConnectivityCheck {
    /// The maximum number of targets per request, which bounds the number of threads.
    package static let endpointsMax = 32
    /// The role of another host's agent port, which is probed with this agent's identity.
    package static let agent = "agent"
    /// The role of a port that may have no listener yet. Only its reachability is checked.
    package static let port = "port"

    package static func probeAll(
        _ targets: [AgentPB.ProbeTarget], _ probe: @escaping @Sendable (AgentPB.ProbeTarget) -> HandshakeProbe?
    ) async -> [AgentPB.Handshake] {
        await withTaskGroup(of: (Int, AgentPB.Handshake).self) { group in
            for (i, target) in targets.enumerated() {
                group.addTask {
                    let result = await runBlocking { () -> AgentPB.Handshake in
                        if target.role == port {
                            let problem = PortProbe.problem(target.address, Int(clamping: target.port))
                            return AgentPB.Handshake(failure: problem.map { $0 + resolutionNote(target.address) } ?? "")
                        }
                        guard let probe = probe(target) else {
                            return AgentPB.Handshake(failure: "unknown port role \"\(target.role)\"")
                        }
                        do throws(HandshakeProbe.Failure) {
                            let shown = try probe.handshakeWithRetries(
                                target.address, Int(clamping: target.port), name: target.name.isEmpty ? target.address : target.name)
                            return AgentPB.Handshake(
                                serial: Hexadecimal.encode(shown.serial), notAfter: shown.notAfter)
                        } catch { return AgentPB.Handshake(failure: error.description + resolutionNote(target.address)) }
                    }
                    return (i, result)
                }
            }
            var all = [AgentPB.Handshake](repeating: AgentPB.Handshake(), count: targets.count)
            for await (i, result) in group { all[i] = result }
            return all
        }
    }
}

extension ConnectivityCheck {
    /// What a name resolves to on this host, for failure messages, because hosts may resolve it differently. Empty for an IP address.
    package static func resolutionNote(_ address: String) -> String {
        guard !AddressText.isIP(address) else { return "" }
        do throws(SystemError) {
            var known: [String] = []
            for found in try SocketAddress.resolve(host: address, port: "0").map(\.host) where !known.contains(found) {
                known.append(found)
            }
            return " (\(address) resolves to \(known.joined(separator: ", ")) on that host)"
        } catch { return " (\(address) cannot be resolved on that host: check DNS or /etc/hosts)" }
    }
}

/// Checks that a port of another host is reachable. A refused connection counts as reachable; a firewall or a missing route does not.
package enum PortProbe {
    package static let seconds = 2

    /// Nil if the port is reachable. Blocks.
    package static func problem(_ host: String, _ port: Int) -> String? {
        do throws(SystemError) {
            guard let address = try SocketAddress.resolve(host: host, port: String(port)).first else { return "no such host" }
            let descriptor = try Socket.connect(address)
            defer { close(descriptor) }
            var pollEntry = pollfd(fd: descriptor, events: Int16(POLLOUT), revents: 0)
            guard unsafe poll(&pollEntry, 1, Int32(seconds * 1_000)) == 1 else { return "no response within \(seconds) s" }
            let code = Socket.pendingError(descriptor)
            return code == 0 || code == ECONNREFUSED ? nil : SystemError("connect", host, code: code).reason
        } catch { return error.code == ECONNREFUSED ? nil : error.reason }
    }
}
