// The network as one host sees it: the ports of other hosts, and its own member.

import AgentProtocol
import Glibc
import HTTP1
import Inventory
import Linux
import Operations
import Primitives
import Rules
import TLS
import Transport

/// The calls that an agent makes to its member. `MemberClient` documents them.
package protocol MemberAPI: MemberProbing {
    func hash(revision: Int64) async throws(OperationError) -> AgentPB.HashMemberResponse
    func page(_ path: String) async throws(OperationError) -> [UInt8]
    func loopbackMetrics() async throws(OperationError) -> [UInt8]
    func perform(_ request: AgentPB.ChangeClusterRequest) async throws(OperationError)
}

extension MemberClient: MemberAPI {}

/// All functions but `member` block.
package protocol HostNetwork: Sendable {
    /// Makes a TLS handshake in which the server must prove `name`, and accept the probe's certificate.
    func handshake(_ probe: HandshakeProbe, _ address: String, _ port: Int, name: String) throws(HandshakeProbe.Failure)
        -> HandshakeProbe.PeerInfo
    /// Why the port cannot be reached; nil if it can. A refused connection counts as reachable; a firewall or a missing route does not.
    func routeProblem(to address: String, _ port: Int) -> HandshakeProbe.Failure?
    /// What a name resolves to on this host, for failure messages, because hosts may resolve it differently. Empty for an IP address.
    func resolutionNote(_ address: String) -> String
    /// Throws if a server could not listen there.
    func checkCanListen(_ address: String, _ port: Int) throws(SystemError)
    func member(_ host: Inventory.Host, at address: String, _ credentials: TLSCredentials, login: (user: String, password: String)?)
        -> any MemberAPI
}

extension HostNetwork {
    /// Tries one port. `probe` is nil if the target's role has no certificates.
    package func reach(_ target: AgentPB.ProbeTarget, with probe: HandshakeProbe?) -> AgentPB.Handshake {
        let (address, port) = (target.address, Int(clamping: target.port))
        if target.role == ConnectivityProber.portRole {
            guard let problem = routeProblem(to: address, port) else { return AgentPB.Handshake() }
            return AgentPB.Handshake(failure: problem.description + resolutionNote(address), cause: problem.cause)
        }
        guard let probe else { return AgentPB.Handshake(failure: "unknown port role \"\(target.role)\"") }
        do throws(HandshakeProbe.Failure) {
            var probe = probe
            probe.sendsLargePackets = target.role != CARole.client.rawValue
            let peer = try handshake(probe, address, port, name: target.name.isEmpty ? address : target.name)
            return AgentPB.Handshake(
                serial: Hexadecimal.encode(peer.certificate.serial), notAfter: peer.certificate.notAfter, roundTrip: peer.roundTrip)
        } catch {
            guard target.role != ConnectivityProber.packetsRole || error.cause == .largePackets else { return AgentPB.Handshake() }
            // A peer that has closed the connection may have refused its source, which follows from this host's own name.
            let isClosedByPeer = error.cause == .other && !error.isTimeout
            let note = resolutionNote(isClosedByPeer ? probe.source ?? address : address)
            return AgentPB.Handshake(failure: error.description + note, cause: error.cause)
        }
    }
}

package struct LinuxNetwork: HostNetwork {
    private static let connectSeconds = 2

    package init() {}

    package func handshake(_ probe: HandshakeProbe, _ address: String, _ port: Int, name: String) throws(HandshakeProbe.Failure)
        -> HandshakeProbe.PeerInfo
    {
        try probe.inspectPeerWithRetries(address, port, name: name)
    }

    package func routeProblem(to address: String, _ port: Int) -> HandshakeProbe.Failure? {
        do throws(SystemError) { close(try Socket.open(address, port, timeout: UInt64(Self.connectSeconds) * 1_000_000_000)) } catch {
            var failure = HandshakeProbe.Failure(error)
            if failure.isTimeout { failure.description = "no response within \(Self.connectSeconds) s" }
            guard failure.isRefused else { return failure }
            // If this check fails, the refusal still shows that there is a route.
            let isRejected = try? SocketAddress.resolve(host: address, port: String(port)).allSatisfy(Socket.isRejectedByFirewall)
            return isRejected == true ? HandshakeProbe.Failure(description: "a firewall rejects the connection") : nil
        }
        return nil
    }

    package func resolutionNote(_ address: String) -> String {
        guard !AddressText.isIP(address) else { return "" }
        do throws(SystemError) {
            var known: [String] = []
            for found in try SocketAddress.resolve(host: address, port: "0").map(\.host) where !known.contains(found) {
                known.append(found)
            }
            return " (\(address) resolves to \(known.joined(separator: ", ")) on that host)"
        } catch { return " (\(address) cannot be resolved on that host: check DNS or /etc/hosts)" }
    }

    package func checkCanListen(_ address: String, _ port: Int) throws(SystemError) {
        for place in try SocketAddress.listening(host: address, port: String(port)) { close(try Socket.listen(place)) }
    }

    package func member(
        _ host: Inventory.Host, at address: String, _ credentials: TLSCredentials, login: (user: String, password: String)?
    ) -> any MemberAPI {
        MemberClient(host: host, address: address, credentials: credentials, login: login, isOwn: true)
    }
}
