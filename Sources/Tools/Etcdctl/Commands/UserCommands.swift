// user add, delete, get, list, passwd, grant-role, revoke-role.

import CoveyClient
import EtcdToolSupport
import Linux
import Primitives
import Protobuf

enum UserCommands {
    static func add(_ invocation: CtlInvocation) async throws(ToolError) {
        let word = try invocation.singleArgument("user add command requires user name as its argument")
        var request = AuthUserAddRequest(options: UserAddOptions())
        var name = word
        var password: String? = invocation.values.text("new-user-password")
        if invocation.values.bool("no-password") {
            request.options = UserAddOptions(noPassword: true)
            password = ""
        } else if password?.isEmpty == true {
            password = nil
            if let colon = word.firstIndex(of: ":") {
                name = String(word[..<colon])
                password = String(word[word.index(after: colon)...])
            }
        }
        guard !name.isEmpty else { throw .arguments("empty user name is not allowed") }
        request.name = .word(name)
        let session = try await CtlSession(invocation)
        if password == nil { password = try newPassword(of: name, invocation) }
        request.password = .word(password ?? "")
        let response = try await orFail { [request] () async throws(ClientError) in
            try await session.client.auth.userAdd(request, session.options)
        }
        try await session.show(.userAdd(user: name, response))
    }

    static func changePassword(_ invocation: CtlInvocation) async throws(ToolError) {
        let user = try invocation.singleArgument("user passwd command requires user name as its argument")
        let session = try await CtlSession(invocation)
        let request = AuthUserChangePasswordRequest(name: .word(user), password: .word(try newPassword(of: user, invocation)))
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.userChangePassword(request, session.options)
        }
        try await session.show(.userPassword(response))
    }

    /// The password must be typed twice. Without a terminal, it is the first word of standard input.
    private static func newPassword(of user: String, _ invocation: CtlInvocation) throws(ToolError) -> String {
        let input = StandardInput()
        guard invocation.values.bool("interactive") else {
            let line = ArgumentBytesCodec.text(of: input.readLine(partial: true) ?? [])
            return line.split(whereSeparator: \.isWhitespace).first.map(String.init) ?? ""
        }
        let first = PasswordPrompt.read("Password of \(user): ", invocation.console, input)
        guard !first.isEmpty else { throw .arguments("empty password") }
        let second = PasswordPrompt.read("Type password of \(user) again for confirmation: ", invocation.console, input)
        guard first == second else { throw .arguments("given passwords are different") }
        return first
    }

    static func delete(_ invocation: CtlInvocation) async throws(ToolError) {
        let user = try invocation.singleArgument("user delete command requires user name as its argument")
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.userDelete(AuthUserDeleteRequest(name: .word(user)), session.options)
        }
        try await session.show(.userDelete(user: user, response))
    }

    static func get(_ invocation: CtlInvocation) async throws(ToolError) {
        let user = try invocation.singleArgument("user get command requires user name as its argument")
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.userGet(AuthUserGetRequest(name: .word(user)), session.options)
        }
        guard invocation.values.bool("detail") else { return try await session.show(.userGet(user: user, response)) }
        session.console.line("User: \(user)")
        for role in response.roles {
            session.console.line("")
            let permissions = try await orFail { () async throws(ClientError) in
                try await session.client.auth.roleGet(AuthRoleGetRequest(role: role), session.options)
            }
            try await session.show(.roleGet(role: ArgumentBytesCodec.text(of: role.bytes), permissions))
        }
    }

    static func list(_ invocation: CtlInvocation) async throws(ToolError) {
        try invocation.requireNoArguments("user list command requires no arguments")
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.userList(AuthUserListRequest(), session.options)
        }
        try await session.show(.userList(response))
    }

    static func grantRole(_ invocation: CtlInvocation) async throws(ToolError) {
        guard invocation.arguments.count == 2 else {
            throw .arguments("user grant command requires user name and role name as its argument")
        }
        let (user, role) = (invocation.arguments[0], invocation.arguments[1])
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.userGrantRole(
                AuthUserGrantRoleRequest(user: .word(user), role: .word(role)), session.options)
        }
        try await session.show(.userGrant(user: user, role: role, response))
    }

    static func revokeRole(_ invocation: CtlInvocation) async throws(ToolError) {
        guard invocation.arguments.count == 2 else {
            throw .arguments("user revoke-role requires user name and role name as its argument")
        }
        let (user, role) = (invocation.arguments[0], invocation.arguments[1])
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.userRevokeRole(
                AuthUserRevokeRoleRequest(name: .word(user), role: .word(role)), session.options)
        }
        try await session.show(.userRevoke(user: user, role: role, response))
    }
}
