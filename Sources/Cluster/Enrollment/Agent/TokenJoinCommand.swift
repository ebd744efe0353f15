// `covey agent join --server ... --token ... --ca-pin ...`, run on the host. It verifies the CA before it sends the token.

import Advice
import AgentProtocol
import CoveyClient
import Crypto
import Host
import IO
import JSON
import Linux
import Protobuf
import Rules

struct TokenJoinCommand: Sendable {
    let directories: AgentPaths
    /// ADDRESS:PORT
    let server: String
    let host: String
    let token: String
    let pin: String
    /// The token printed by `covey agent release`, when the host belongs to another CA; otherwise empty.
    let release: String

    func run() -> Int32 {
        do {
            let outcome = BlockingQueue<String?>()
            Task { outcome.push(await perform()) }
            if let failure = outcome.takeAll()?.first ?? nil { throw JoinCommand.Refusal(description: failure) }
            return 0
        } catch {
            TerminalOutput.problem("\(error)", of: "agent join")
            return 3
        }
    }

    private func perform() async -> String? {
        do {
            let command = JoinCommand(directories: directories)
            let ca = try await fetchCA()
            // Before the token is used up.
            try TrustAnchorPin(directories).check(pin: CAFingerprint.of(ca), release: release)
            let request = try command.prepare(host)
            let trusted = directories.ca + ".pending"
            try FileSystem.write(ca.pem, to: trusted, mode: 0o644)
            defer { FileSystem.removeBestEffort(trusted) }
            let response: AgentPB.JoinResponse = try await call(
                .init(trustedCA: trusted, serverName: EnrollmentTokens.serverName), RPC.Enrollment.join,
                AgentPB.JoinRequest(token: token, host: host, request: Array(request.utf8)))
            guard let json = try? JSONValue(parsing: response.record), let record = HostRecord(json), record.name == host else {
                return "the operator's machine returned no valid record for this host"
            }
            try command.savePendingHost(JoinCommand.locate(record))
            let started = try command.installCertificate(
                certificate: response.certificate, ca: response.ca, pin: CAFingerprint.of(ca), trust: response.trust ?? .init(),
                release: release)
            TerminalOutput.data("\(host) joined; its agent \(started ? "runs" : "starts with: \(Remedy.onAgent(.run))")\n")
            return nil
        } catch let error as ClientError {
            guard [.deadlineExceeded, .unavailable].contains(error.code) else { return error.message }
            let state = FileSystem.mayExist(directories.hostFile) ? " This host is already enrolled, and was not changed." : ""
            return "\(server) does not respond (\(error.message)). Check that `covey host enroll --token` still runs there.\(state)"
        } catch { return "\(error)" }
    }

    /// No secret is sent before the pin has been compared.
    private func fetchCA() async throws -> Certificate {
        let response: AgentPB.GetCAResponse = try await call(
            .init(insecureSkipVerify: true), RPC.Enrollment.getCA, AgentPB.Empty())
        let ca = try Certificate.chain(pem: response.pem, source: "the CA certificate from \(server)")[0]
        guard CAFingerprint.matches(pin, ca) else {
            throw JoinCommand.Refusal(
                description:
                    "the CA of \(server) has fingerprint \(CAFingerprint.of(ca)), which does not match --ca-pin; the "
                    + "token was not sent. Compare your command with the one that `covey host enroll --token` printed")
        }
        return ca
    }

    private func call<Request: WireMessage, Response: WireMessage>(
        _ tls: ClientConfiguration.TLS, _ method: MethodDescriptor, _ request: Request
    ) async throws -> Response {
        var configuration = ClientConfiguration(endpoints: ["https://\(server)"], timeout: .seconds(15))
        configuration.tls = tls
        configuration.checksHealth = false
        let client = try Client(configuration)
        defer { client.close() }
        // The first call that arrives uses the token up.
        return try await client.unary(method, request, CallOptions(deadline: .after(.seconds(15)), isSafe: false))
    }
}
