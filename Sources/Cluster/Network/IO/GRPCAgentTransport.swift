// Calls agents over gRPC with mutual TLS, on one connection per agent.

import Advice
import AgentProtocol
import CoveyClient
import Inventory
import Linux
import Operations
import Primitives
import Protobuf
import Rules

package final class GRPCAgentTransport: AgentTransport {
    private static let retryDelay = Duration.milliseconds(100)
    /// How long to wait for a connection, however long the call may take. systemd restarts a crashed agent after five seconds.
    private static let connectionWaitMax = Duration.seconds(15)
    /// How long probes get no second attempt after one has failed. The kernel accepts connections for a frozen agent, too.
    private static let singleAttemptPeriod = Duration.seconds(60)
    private static let messageLengthMax = 2_000

    package let pendingRequests = PendingRequests()
    private let credentials: TLSCredentials
    private let channels = Mutex<[AgentAddress: GRPCChannel]>([:])
    private let singleAttemptUntil = Mutex<[AgentAddress: ContinuousClock.Instant]>([:])

    package init(_ credentials: TLSCredentials) { self.credentials = credentials }

    /// Closes the connections once their calls have ended.
    package func close() { channels.withLock { $0 = [:] } }

    package func call<Request: WireMessage, Response: WireMessage>(
        _ agent: AgentAddress, _ method: MethodDescriptor, _ request: Request, seconds: Int, policy: CallPolicy
    ) async throws(OperationError) -> Response {
        let pending = pendingRequests.begin("the agent on \(agent.host)")
        defer { pendingRequests.end(pending) }
        let (channel, start) = (channel(to: agent), Clock.monotonic())
        let envelope = AgentPB.Envelope(clusterUid: agent.uid, host: agent.host, request: request.encoded())
        do throws(GRPCChannel.Failure) {
            do throws(GRPCChannel.Failure) { return try await send(method, envelope, on: channel, seconds: seconds, policy) } catch {
                // A quick failure, such as a rejected certificate, is not a sign of a busy agent.
                if case .status = error { throw error }
                if policy == .patientProbe, singleAttemptUntil.withLock({ $0[agent]?.hasPassed == false }) { throw error }
                guard Clock.monotonic() - start > 2_000_000_000, await Self.isOnlySlow(channel, error, policy) else { throw error }
                do throws(GRPCChannel.Failure) {
                    return try await send(method, envelope, on: channel, seconds: 3 * seconds, .repeatable)
                } catch {
                    if policy == .patientProbe { singleAttemptUntil.withLock { $0[agent] = .after(Self.singleAttemptPeriod) } }
                    throw error
                }
            }
        } catch { throw Self.error(error, host: agent.host) }
    }

    private static func isOnlySlow(_ channel: GRPCChannel, _ failure: GRPCChannel.Failure, _ policy: CallPolicy) async -> Bool {
        if policy == .patientProbe { return await channel.acceptsConnections() }
        guard policy == .repeatable, case .timeout = failure, await channel.acceptsConnections() else { return false }
        // An agent that runs refuses this request at once, without waiting for its other work.
        do throws(GRPCChannel.Failure) {
            let _: AgentPB.Empty = try await channel.call(RPC.Health.check, AgentPB.Empty(), until: .after(.seconds(5)))
        } catch { guard case .status = error else { return false } }
        return true
    }

    private func channel(to agent: AgentAddress) -> GRPCChannel {
        channels.withLock { channels in
            let channel =
                channels[agent]
                ?? GRPCChannel(address: agent.address, port: agent.port, serverName: agent.host, credentials: credentials)
            channels[agent] = channel
            return channel
        }
    }

    private func send<Response: WireMessage>(
        _ method: MethodDescriptor, _ envelope: AgentPB.Envelope, on channel: GRPCChannel, seconds: Int, _ policy: CallPolicy
    ) async throws(GRPCChannel.Failure) -> Response {
        let deadline = ContinuousClock.Instant.after(.seconds(seconds))
        var previous: GRPCChannel.Failure?
        var connectionDeadline: ContinuousClock.Instant?
        while true {
            do throws(GRPCChannel.Failure) { return try await channel.call(method, envelope, until: deadline) } catch {
                let mayRetry: Bool
                switch error {
                case .timeout: throw deadline.hasPassed ? previous ?? error : error
                case .refused, .handshakeFailed, .notConnected:
                    let end = connectionDeadline ?? .after(Self.connectionWaitMax)
                    connectionDeadline = end
                    mayRetry = (policy == .repeatable || policy == .once) && !end.hasPassed
                // A probe is repeated once, because its connection may date from before the agent's restart.
                case .status(let status):
                    connectionDeadline = nil
                    mayRetry = status.code == .unavailable && (policy == .repeatable || policy != .once && previous == nil)
                }
                guard mayRetry, deadline > .after(Self.retryDelay) else { throw error }
                previous = error
                // A cancelled task stops retrying.
                guard (try? await Task.sleep(for: Self.retryDelay)) != nil else { throw error }
            }
        }
    }

    /// The agent's message is untrusted, so it becomes one printable line of limited length.
    package static func error(_ failure: GRPCChannel.Failure, host: String) -> OperationError {
        let line = String(String.UnicodeScalarView(failure.description.unicodeScalars.prefix(messageLengthMax)))
        var error = OperationError(
            text: "agent on \(host): " + QuotedScalar.printable(line.split(whereSeparator: \.isNewline).joined(separator: " ")))
        switch failure {
        case .refused, .timeout: error.cause = .unreachable
        case .handshakeFailed(let reason), .notConnected(let reason):
            error.cause = .unreachable
            if ClientError(code: .unavailable, message: reason).isCertificateExpired {
                error.text +=
                    "; the agent's certificate or this machine's has expired. Check both clocks, then run: \(Remedy.enroll(host: host))"
            }
        case .status(let status):
            switch status.code {
            case .aborted: error.cause = .fenced
            case .failedPrecondition: error.cause = .stepRefused
            case .unauthenticated: error.kind = .refused
            case .unimplemented:
                error.text += "; it is older than this command. Upgrade its package, or run: \(Remedy.enroll(host: host, .reinstalling))"
            case .unavailable, .cancelled: error.cause = .unreachable
            default: break
            }
        }
        return error
    }
}
