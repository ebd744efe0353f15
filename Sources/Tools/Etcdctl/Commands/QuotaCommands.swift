// quota set, ls, rm. Quota rules are stored as ordinary keys; the usage is reported by the member that serves the request.

import CLI
import CoveyClient
import EtcdToolSupport
import GRPC
import Inventory
import MVCC
import Primitives
import Protobuf

enum QuotaCommands {
    static func set(_ invocation: CtlInvocation) async throws(ToolError) {
        guard invocation.arguments.count == 2 else { throw .arguments("quota set needs a prefix and a size, such as /team-a 200MB") }
        let (prefix, size) = (invocation.arguments[0], invocation.arguments[1])
        guard !prefix.isEmpty, prefix.utf8.count <= 1024 else { throw .arguments("the prefix must be 1 to 1024 bytes long") }
        guard let limit = SizeLiteral.parse(size), limit > 0 else {
            throw .arguments("\(size) is not a valid size; use a number with a unit, such as 200MB or 1GiB")
        }
        let session = try await CtlSession(invocation)
        let request = PutRequest(key: rule(prefix), value: Bytes(String(limit).utf8))
        _ = try await orFail { () async throws(ClientError) in try await session.client.kv.put(request, session.options) }
        session.console.line("OK")
        await warnAboutEtcdMembers(session)
    }

    static func remove(_ invocation: CtlInvocation) async throws(ToolError) {
        guard invocation.arguments.count == 1 else { throw .arguments("quota rm needs one prefix; see: quota ls") }
        let session = try await CtlSession(invocation)
        let request = DeleteRangeRequest(key: rule(invocation.arguments[0]))
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.kv.deleteRange(request, session.options)
        }
        guard response.deleted > 0 else { throw ToolError(.error, "\(invocation.arguments[0]) has no quota; see: quota ls") }
        session.console.line("OK")
    }

    static func list(_ invocation: CtlInvocation) async throws(ToolError) {
        guard invocation.arguments.isEmpty else { throw .arguments("quota ls takes no arguments") }
        let session = try await CtlSession(invocation)
        let response: CoveyPB.QuotasResponse
        do throws(ClientError) { response = try await session.client.quotas.list(session.options) } catch {
            guard error.code == .unimplemented else { throw ToolError(error) }
            throw ToolError(.error, "this member runs etcd, which does not support prefix quotas; select a Covey member with --endpoints")
        }
        if response.quotas.isEmpty { session.console.line("no prefix has a quota") }
        for quota in response.quotas {
            let share = quota.limit > 0 ? quota.used * 100 / quota.limit : 100
            let (used, limit) = (
                ByteSizeFormatter.format(UInt64(clamping: quota.used)), ByteSizeFormatter.format(UInt64(clamping: quota.limit))
            )
            session.console.out(
                ControlCharacterEscaping.line("\(used) of \(limit) (\(share)%)  \(String(decoding: quota.prefix, as: UTF8.self))") + "\n")
        }
        for prefix in response.ignored {
            session.console.warn(
                ControlCharacterEscaping.line("not enforced: \(String(decoding: prefix, as: UTF8.self)); set it again with a size"))
        }
    }

    private static func rule(_ prefix: String) -> Bytes { PrefixQuotas.rulePrefix + Bytes(prefix.utf8) }

    /// Warns about members that run etcd: they replicate the rule but do not enforce it.
    private static func warnAboutEtcdMembers(_ session: CtlSession) async {
        // The warning is best effort, so a failure to list the members is ignored.
        let members = (try? await session.client.cluster.memberList(MemberListRequest(), session.options))?.members ?? []
        for member in members {
            guard let endpoint = member.clientURLs.first else { continue }
            do throws(ClientError) { _ = try await session.client.quotas.list(session.options(to: endpoint)) } catch {
                guard error.code == .unimplemented else { continue }
                session.console.warn(ControlCharacterEscaping.line("\(member.name) runs etcd, which does not enforce prefix quotas"))
            }
        }
    }
}
