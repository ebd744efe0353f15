// `covey agent join --server ... --token ... --ca-pin ...`, typed on the host. It checks the authority before it sends the token.

import Certificates
import CoveyClient
import Crypto
import GRPC
import Glibc
import Host
import JSON
import Linux
import Operations
import Planner
import Primitives
import Protobuf

struct TokenJoin: Sendable {
    let folders: AgentFolders
    /// ADDRESS:PORT
    let server: String
    let host: String
    let token: String
    let pin: String
    /// The token printed by `covey agent release`, when the host belongs to another authority; otherwise empty.
    let release: String

    func run() -> Int32 {
        do {
            let loop = try EventLoop()
            let result = Outcome(loop)
            let mailbox = loop.mailbox
            let join = self
            Task {
                let failure = await join.perform()
                mailbox.post {
                    result.failure = failure
                    result.loop.stop()
                }
            }
            loop.run()
            if let failure = result.failure { throw JoinCommand.Refused(description: failure) }
            return 0
        } catch {
            Output.problem("\(error)", of: "agent join")
            return 3
        }
    }

    // Written and read on the loop's thread.
    private final class Outcome: @unchecked Sendable {
        let loop: EventLoop
        var failure: String?
        init(_ loop: EventLoop) { self.loop = loop }
    }

    private func perform() async -> String? {
        do {
            let command = JoinCommand(folders: folders)
            let authority = try await fetchAuthority()
            // Before the token is used up.
            try Allegiance(folders).check(pin: AuthorityPin.of(authority), release: release)
            let request = try command.prepare(host)
            let trusted = folders.authority + ".pending"
            try FileSystem.write(authority.pem, to: trusted, mode: 0o644)
            defer { unsafe unlink(trusted) }
            let answer: AgentPB.JoinResponse = try await ask(
                .init(trustedCA: trusted, serverName: EnrolmentTokens.serverName), RPC.Enrolment.join,
                AgentPB.JoinRequest(token: token, host: host, request: Array(request.utf8)))
            guard let json = try? JSONValue(parsing: answer.record), let record = HostRecord(json), record.name == host else {
                return "the operator's machine returned no valid record for this host"
            }
            try command.notePending(record)
            let started = try command.take(
                certificate: answer.certificate, authority: answer.authority, pin: AuthorityPin.of(authority), release: release)
            Output.data("\(host) joined; its agent \(started ? "runs" : "starts with: covey agent")\n")
            return nil
        } catch let error as ClientError {
            return error.message
        } catch { return "\(error)" }
    }

    /// No secret is sent before the pin has been compared.
    private func fetchAuthority() async throws -> Certificate {
        let answer: AgentPB.EnrolmentAuthorityResponse = try await ask(
            .init(insecureSkipVerify: true), RPC.Enrolment.authority, AgentPB.EnrolmentAuthorityRequest())
        let authority = try Certificate.chain(pem: answer.pem, source: "the CA certificate from \(server)")[0]
        guard AuthorityPin.matches(pin, authority) else {
            throw JoinCommand.Refused(
                description:
                    "the CA of \(server) has fingerprint \(AuthorityPin.of(authority)), which does not match --ca-pin; the "
                    + "token was not sent. Compare your command with the one that `covey enroll --token` printed")
        }
        return authority
    }

    private func ask<Request: WireMessage, Response: WireMessage>(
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
