// auth enable, disable, status.

import CoveyClient
import EtcdToolSupport
import GRPC
import Primitives
import Protobuf

enum AuthCommands {
    /// Grants the role root to the user root first if necessary. Without it, authentication could never be disabled again.
    static func enable(_ invocation: CtlInvocation) async throws(ToolError) {
        try invocation.requireNoArguments("auth enable command does not accept any arguments")
        let session = try await CtlSession(invocation)
        let auth = session.client.auth
        do throws(ClientError) {
            do {
                _ = try await auth.enable(AuthEnableRequest(), session.options)
            } catch  where error.is(EtcdError.rootRoleNotExist) {
                _ = try await auth.roleAdd(AuthRoleAddRequest(name: "root"), session.options)
                _ = try await auth.userGrantRole(AuthUserGrantRoleRequest(user: "root", role: "root"), session.options)
                _ = try await auth.enable(AuthEnableRequest(), session.options)
            }
        } catch {
            throw ToolError(error)
        }
        session.console.line("Authentication Enabled")
    }

    static func disable(_ invocation: CtlInvocation) async throws(ToolError) {
        try invocation.requireNoArguments("auth disable command does not accept any arguments")
        let session = try await CtlSession(invocation)
        _ = try await orFail { () async throws(ClientError) in
            try await session.client.auth.disable(AuthDisableRequest(), session.options)
        }
        session.console.line("Authentication Disabled")
    }

    static func status(_ invocation: CtlInvocation) async throws(ToolError) {
        try invocation.requireNoArguments("auth status command does not accept any arguments")
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.status(AuthStatusRequest(), session.options)
        }
        try await session.show(.authStatus(response))
    }
}
