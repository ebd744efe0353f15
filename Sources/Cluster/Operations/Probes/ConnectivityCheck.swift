// Makes handshakes from one host with many ports at the same time. Each waits on a thread of its own.

import Crypto
import Glibc
import Inventory
import Linux
import Primitives
import Protobuf

package enum ConnectivityCheck {
    /// The most connections at a time. Each needs a thread for as long as its handshake takes.
    package static let endpointsMax = 32
    /// The port of another host's agent, tried with this agent's identity.
    package static let agent = "agent"
    /// A port on which nobody may listen yet. Only the way there and back is checked.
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
    /// What a name resolves to on this host, to be added to a failure. When hosts resolve it differently, each of them seems to be
    /// right. Empty for an address.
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

/// Checks whether packets reach a port of another host and come back. A port without a listener answers that it is closed; only a
/// firewall or a missing route makes it silent.
package enum PortProbe {
    package static let seconds = 2

    /// Nil when packets get there and back. Blocks.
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
