// role add, delete, get, list, grant-permission, revoke-permission.

import CoveyClient
import EtcdToolSupport
import Primitives
import Protobuf

enum RoleCommands {
    static func add(_ invocation: CtlInvocation) async throws(ToolError) {
        let role = try invocation.singleArgument("role add command requires role name as its argument")
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.roleAdd(AuthRoleAddRequest(name: .word(role)), session.options)
        }
        try await session.show(.roleAdd(role: role, response))
    }

    static func delete(_ invocation: CtlInvocation) async throws(ToolError) {
        let role = try invocation.singleArgument("role delete command requires role name as its argument")
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.roleDelete(AuthRoleDeleteRequest(role: .word(role)), session.options)
        }
        try await session.show(.roleDelete(role: role, response))
    }

    static func get(_ invocation: CtlInvocation) async throws(ToolError) {
        let role = try invocation.singleArgument("role get command requires role name as its argument")
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.roleGet(AuthRoleGetRequest(role: .word(role)), session.options)
        }
        try await session.show(.roleGet(role: role, response))
    }

    static func list(_ invocation: CtlInvocation) async throws(ToolError) {
        try invocation.requireNoArguments("role list command requires no arguments")
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.roleList(AuthRoleListRequest(), session.options)
        }
        try await session.show(.roleList(response))
    }

    static func grantPermission(_ invocation: CtlInvocation) async throws(ToolError) {
        let words = invocation.arguments
        guard words.count >= 3 else {
            throw .arguments(
                "role grant command requires role name, permission type, and key [endkey] as its argument")
        }
        let kinds: [String: Permission.Kind] = ["READ": .read, "WRITE": .write, "READWRITE": .readwrite]
        guard let kind = kinds[words[1].uppercased()] else {
            throw .arguments("invalid permission type: \(words[1])")
        }
        let range = try keyRange(Array(words[2...]), invocation)
        let permission = Permission(permType: kind, key: range.key, rangeEnd: range.end)
        let session = try await CtlSession(invocation)
        let request = AuthRoleGrantPermissionRequest(name: .word(words[0]), perm: permission)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.roleGrantPermission(request, session.options)
        }
        try await session.show(.roleGrant(role: words[0], response))
    }

    static func revokePermission(_ invocation: CtlInvocation) async throws(ToolError) {
        let words = invocation.arguments
        guard words.count >= 2 else {
            throw .arguments("role revoke-permission command requires role name and key [endkey] as its argument")
        }
        let range = try keyRange(Array(words[1...]), invocation)
        let session = try await CtlSession(invocation)
        let request = AuthRoleRevokePermissionRequest(role: .word(words[0]), key: range.key, rangeEnd: range.end)
        let shownKey = ArgumentBytesCodec.bytes(of: words[1])
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.auth.roleRevokePermission(request, session.options)
        }
        try await session.show(.roleRevoke(role: words[0], key: shownKey, end: range.end, response))
    }

    private static func keyRange(_ words: [String], _ invocation: CtlInvocation) throws(ToolError) -> RequestedRange {
        let isPrefix = invocation.values.bool("prefix")
        let isFromKey = invocation.values.bool("from-key")
        if isPrefix && isFromKey { throw .arguments("--from-key and --prefix flags are mutually exclusive") }
        // Keys cannot be empty, so an empty argument stands for the smallest key, "\0".
        let key = words[0].isEmpty ? [0] : ArgumentBytesCodec.bytes(of: words[0])
        guard words.count == 1 else {
            if isPrefix { throw .arguments("unexpected endkey argument with --prefix flag") }
            if isFromKey { throw .arguments("unexpected endkey argument with --from-key flag") }
            return RequestedRange(key: key, end: ArgumentBytesCodec.bytes(of: words[1]))
        }
        if isPrefix && words[0].isEmpty { return .prefix([]) }
        return isPrefix ? .prefix(key) : isFromKey ? .from(key) : .one(key)
    }
}
