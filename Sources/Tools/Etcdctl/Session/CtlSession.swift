// A command's connection to a cluster: the client, the output format and the timeout.

import CLI
import CoveyClient
import EtcdToolSupport
import Linux
import Primitives
import Protobuf

struct CtlSession: Sendable {
    var invocation: CtlInvocation
    let settings: ConnectionSettings
    let client: Client
    var style: OutputStyle
    let member: MemberVersionCache

    var console: ToolConsole { invocation.console }
    var values: OptionValues { invocation.values }

    /// Reads the environment, creates the client, and logs in if a user was given. Logging in first lets a failed login have its own exit
    /// code. With `logsIn` false, the login happens with the first request.
    init(_ invocation: CtlInvocation, logsIn: Bool = true) async throws(ToolError) {
        var invocation = invocation
        try invocation.readEnvironment()
        self.invocation = invocation
        let settings = try ConnectionSettings(invocation)
        style = try invocation.style()
        self.settings = settings
        client = try settings.open()
        member = MemberVersionCache(client, chosen: invocation.release.version)
        guard logsIn, try await !CtlSession.logIn(client, settings) else { return }
        invocation.console.logLine(
            "warn", "retrying of unary invoker failed",
            [("attempt", "0"), ("error", "rpc error: code = FailedPrecondition desc = etcdserver: authentication is not enabled")])
    }

    /// Logs in. Returns false if credentials were given but the cluster has authentication disabled.
    @discardableResult
    static func logIn(_ client: Client, _ settings: ConnectionSettings) async throws(ToolError) -> Bool {
        guard settings.credentials != nil, settings.token == nil else { return true }
        do {
            return try await client.authenticate(timeout: settings.dialTimeout > .zero ? settings.dialTimeout : .seconds(5))
        } catch {
            throw ToolError(.badConnection, "\(error)", advice: error.detail)
        }
    }

    /// The command's timeout, counted from now.
    var deadline: Deadline { .after(invocation.duration("command-timeout")) }

    /// For calls that must end within the command's timeout.
    var options: CallOptions { CallOptions(deadline: deadline) }

    /// For calls that take as long as the store is large. They have a time limit only if the user has set one.
    var optionsOfLongCall: CallOptions { values.isSet("command-timeout") ? options : CallOptions() }

    func options(to endpoint: String) -> CallOptions { CallOptions(deadline: deadline, endpoint: endpoint) }

    func show(_ reply: CommandOutput) async throws(ToolError) {
        var style = style
        style.conventions = await conventions(of: reply)
        console.out(try reply.rendered(style))
    }
}

/// Runs a client call and converts its error to a `ToolError`.
func orFail<Response: Sendable>(
    _ call: () async throws(ClientError) -> Response
) async throws(ToolError) -> Response {
    do {
        return try await call()
    } catch {
        throw ToolError(error)
    }
}

extension ToolError {
    init(_ error: ClientError, exit: ExitCode = .error) {
        self.init(exit, "\(error)", advice: error.detail)
    }
}

extension CallOptions {
    /// For the idempotent calls of a command that runs until it is stopped. As in etcdctl, they outlast elections and outages.
    static var patient: CallOptions { CallOptions(deadline: .after(.seconds(365 * 86_400)), isSafe: true) }
}
