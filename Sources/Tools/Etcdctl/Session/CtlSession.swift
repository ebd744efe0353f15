// A command's connection to a cluster: the client, the output format and the timeout.

import CLI
import CoveyClient
import EtcdToolSupport
import Linux
import Primitives
import Protobuf

struct CtlSession: Sendable {
    var invocation: Invocation
    let settings: ConnectionSettings
    let client: Client
    var style: OutputStyle
    let member: MemberLevel

    var console: Console { invocation.console }
    var values: OptionValues { invocation.values }

    /// Reads the environment, creates the client, and logs in if a user was given. A failed login has another exit code than a
    /// failed request. `logsIn`: false to log in with the first request.
    init(_ invocation: Invocation, logsIn: Bool = true) async throws(CtlFailure) {
        var invocation = invocation
        try invocation.readEnvironment()
        self.invocation = invocation
        let settings = try ConnectionSettings(invocation)
        style = try invocation.style()
        self.settings = settings
        client = try settings.open()
        member = MemberLevel(client, chosen: invocation.release.level)
        guard logsIn, try await !CtlSession.logIn(client, settings) else { return }
        invocation.console.logLine(
            "warn", "retrying of unary invoker failed",
            [("attempt", "0"), ("error", "rpc error: code = FailedPrecondition desc = etcdserver: authentication is not enabled")])
    }

    /// False when credentials were given but the cluster does not need them.
    @discardableResult
    static func logIn(_ client: Client, _ settings: ConnectionSettings) async throws(CtlFailure) -> Bool {
        guard settings.credentials != nil, settings.token == nil else { return true }
        do {
            return try await client.authenticate(timeout: settings.dialTimeout > .zero ? settings.dialTimeout : .seconds(5))
        } catch {
            throw CtlFailure(.badConnection, "\(error)", advice: error.detail)
        }
    }

    /// The command's timeout, counted from now.
    var deadline: Deadline { .after(invocation.duration("command-timeout")) }

    /// For calls that must end within the command's timeout.
    var options: CallOptions { CallOptions(deadline: deadline) }

    func options(to endpoint: String) -> CallOptions { CallOptions(deadline: deadline, endpoint: endpoint) }

    func show(_ reply: Reply) async throws(CtlFailure) {
        var style = style
        style.form = await form(of: reply)
        console.out(try reply.rendered(style))
    }
}

/// Runs a client call and converts its error to a `CtlFailure`.
func orFail<Answer: Sendable>(
    _ call: () async throws(ClientError) -> Answer
) async throws(CtlFailure) -> Answer {
    do {
        return try await call()
    } catch {
        throw CtlFailure(error)
    }
}

extension CtlFailure {
    init(_ error: ClientError, exit: Exit = .error) {
        self.init(exit, "\(error)", advice: error.detail)
    }
}
