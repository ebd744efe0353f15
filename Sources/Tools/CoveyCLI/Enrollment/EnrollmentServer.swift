// `covey host enroll --token`: prints a join command for each host, and serves the hosts until all have joined or the tokens have expired.
//
// The server presents a certificate from the agent CA. A host first fetches that CA without trusting anything, and compares it with the
// pin in its command. It sends the token only to a server with a certificate from that CA.

import Advice
import AgentProtocol
import Crypto
import GRPC
import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Protobuf
import Rules
import TLS
import Transport

final class EnrollmentServer {
    private let loop: EventLoop
    private let server: HTTPServer
    private let tls: TLSContext
    private let listener: Listener
    private let caSet: ClusterCAs
    private var trust = AgentPB.InitialTrust()
    private let tokens: EnrollmentTokens
    private let events: ProgressLog
    private var waiting: Set<String>
    private let hosts: [Inventory.Host]

    struct Refusal: Error, CustomStringConvertible { var description: String }

    /// `listen`: ADDRESS:PORT, with port 0 for any free one. `advertise`: the address that hosts use, if it is a different one.
    static func run(
        _ caSet: ClusterCAs, _ hosts: [Inventory.Host], trust: () throws -> AgentPB.InitialTrust, listen: String, advertise: String,
        seconds: Int64,
        _ events: ProgressLog
    ) throws -> Int32 {
        let loop = try EventLoop()
        // Must come before any thread is created, because threads inherit the blocked signals.
        let signals = try SignalHandler(loop) { _ in loop.stop() }
        defer { withExtendedLifetime(signals) {} }
        let server = try EnrollmentServer(loop, caSet, hosts, listen, events)
        server.trust = try trust()
        var commands: [JSONValue] = []
        for host in hosts {
            let token = try server.tokens.create(for: host.name, lifetimeSeconds: seconds, now: server.now)
            let place = advertise.isEmpty ? try server.advertisedAddress(for: host) : advertise
            let command =
                Remedy.onAgent(
                    .join(server: place, host: host.name, token: token, pin: CAFingerprint.of(caSet.agents.certificate)),
                    instance: host.instance.arguments
                ).description
            commands.append(.object([.init("host", .string(host.name)), .init("command", .string(command))]))
            TerminalOutput.data("# on \(host.name), as root, within \(CertificateExpiry.span(seconds)):\n\(command)\n")
        }
        if TerminalOutput.isJSONMode.isSet { TerminalOutput.json(["seconds": .number(seconds), "hosts": .array(commands)]) }
        loop.schedule(after: UInt64(seconds) * 1_000_000_000) { loop.stop() }
        loop.run()
        server.listener.stop()
        for name in server.waiting.sorted() { events.log(name, "did not join") }
        return server.waiting.isEmpty ? 0 : 1
    }

    private init(
        _ loop: EventLoop, _ caSet: ClusterCAs, _ hosts: [Inventory.Host], _ listen: String, _ events: ProgressLog
    ) throws {
        self.loop = loop
        self.caSet = caSet
        self.hosts = hosts
        self.events = events
        tokens = EnrollmentTokens(caSet.directory)
        waiting = Set(hosts.map(\.name))
        tls = try Self.context(caSet)
        let router = GRPCRouter()
        let server = HTTPServer(loop: loop, router: router)
        self.server = server
        guard let address = try SocketAddress.listening(at: listen) else {
            throw Refusal(description: "--listen \(listen) is not an ADDRESS:PORT")
        }
        let tls = tls
        listener = try Listener(address, loop: loop) { descriptor in
            server.add(descriptor, tls: tls.makeServerSession(), grpcOnly: true)
        }
        tokens.removeExpired(now: now)
        route(router)
    }

    private var now: Int64 { Int64(Clock.wall() / 1_000_000_000) }

    /// Issues a new server certificate for each run.
    private static func context(_ caSet: ClusterCAs) throws -> TLSContext {
        let directory = caSet.directory.root + "/enrollment"
        let key = try PrivateKey.generate()
        let profile = CertificateTemplate(
            commonName: EnrollmentTokens.serverName, hosts: [EnrollmentTokens.serverName], usages: [.server], now: caSet.now,
            validitySeconds: 86_400)
        try FileSystem.makeDirectories(directory)
        try FileSystem.write(key.pem, to: directory + "/server.key", mode: 0o600)
        try FileSystem.write(try caSet.agents.issue(profile, for: key).pem, to: directory + "/server.crt", mode: 0o644)
        var configuration = TLSConfiguration.server(certificate: directory + "/server.crt", key: directory + "/server.key")
        configuration.minimumVersion = .tls13
        configuration.applicationProtocols = ["h2"]
        return try TLSContext(configuration)
    }

    /// The address from which this machine would reach the host. No packet is sent to find out.
    private func advertisedAddress(for host: Inventory.Host) throws -> String {
        let bound = listener.address
        var address = bound.host
        if AddressText.isWildcard(address), let there = try SocketAddress.resolve(host: host.address, port: "9").first {
            let descriptor = socket(there.family, Int32(SOCK_DGRAM.rawValue), 0)
            guard descriptor >= 0 else { throw SystemError("socket", host.address) }
            defer { close(descriptor) }
            let result = unsafe there.withSockaddr { bytes, count in
                unsafe connect(descriptor, bytes.assumingMemoryBound(to: sockaddr.self), count)
            }
            guard result == 0, let own = Socket.local(descriptor) else {
                throw SystemError("connect", host.address)
            }
            address = own.host
        }
        return "\(AddressText.inURL(address)):\(bound.port)"
    }

    // MARK: Requests

    private func route(_ router: GRPCRouter) {
        let ca = caSet.agents.certificate
        router.unary(RPC.Enrollment.getCA.path) { [unowned self] context, _ in
            reply(context.call, AgentPB.GetCAResponse(pem: ca.pem))
        }
        router.unary(RPC.Enrollment.join.path) { [unowned self] context, message in
            let request: AgentPB.JoinRequest
            do throws(WireError) { request = try AgentPB.JoinRequest(decoding: message) } catch {
                return server.finish(context.call, GRPCStatus(.invalidArgument, "\(error)"))
            }
            do throws(GRPCStatus) { reply(context.call, try join(request)) } catch {
                // Anyone can connect, and this text is printed beside the commands to copy, so it is escaped.
                let name = isPlainName(request.host) ? request.host : "(invalid name)"
                events.log(name, "refused: \(ControlCharacterEscaping.line(String(error.message.prefix(300))))")
                server.finish(context.call, error)
            }
        }
    }

    private func reply(_ call: ServerCall, _ message: some WireMessage) {
        var bytes: [UInt8] = []
        message.append(to: &bytes)
        server.reply(call, bytes)
    }

    private func join(_ request: AgentPB.JoinRequest) throws(GRPCStatus) -> AgentPB.JoinResponse {
        guard let host = hosts.first(where: { $0.name == request.host }) else {
            throw GRPCStatus(.permissionDenied, "\(EnrollmentTokens.Refusal.notValid)")
        }
        let certificate: Certificate, record: HostRecord
        do {
            // Nothing is issued without a valid token, and an invalid signing request does not consume the token.
            try tokens.check(request.token, for: host.name, now: now)
            record = try HostRecord(host, in: caSet.inventory)
            certificate = try caSet.issueAgent(host, request.request)
            try tokens.redeem(request.token, for: host.name, now: now)
            AuditCheckpoints.markReenrolled(host.name, in: caSet.directory)
        } catch { throw GRPCStatus(error is EnrollmentTokens.Refusal ? .permissionDenied : .invalidArgument, "\(error)") }
        events.log(host.name, "joined: agent on \(host.address) port \(record.port)")
        waiting.remove(host.name)
        // The pause lets the response be sent first.
        if waiting.isEmpty { loop.schedule(after: 500_000_000) { [loop] in loop.stop() } }
        return AgentPB.JoinResponse(
            certificate: certificate.pem, ca: caSet.bundle(.agent), record: record.json.text(), trust: trust)
    }
}
