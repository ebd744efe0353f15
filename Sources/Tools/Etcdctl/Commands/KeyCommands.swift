// put, get, del, txn, compaction.

import CLI
import CoveyClient
import EtcdToolSupport
import Linux
import Primitives
import Protobuf

enum KeyCommands {
    static func put(_ invocation: CtlInvocation) async throws(ToolError) {
        let request = try KeyArguments.put(invocation.arguments, invocation.values) { StandardInput().readAll() }
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.kv.put(request, session.options)
        }
        try await session.show(.put(response))
    }

    static func get(_ invocation: CtlInvocation) async throws(ToolError) {
        let request = try KeyArguments.get(invocation.arguments, invocation.values)
        var session = try await CtlSession(invocation)
        if invocation.values.bool("stream") { return try await stream(request, &session) }
        let response = try await orFail { [session] () async throws(ClientError) in
            try await session.client.kv.range(request, session.options)
        }
        try checkStyle(&session)
        try await session.show(.get(response))
    }

    /// Like etcdctl, this checks the output format only after the request.
    private static func checkStyle(_ session: inout CtlSession) throws(ToolError) {
        if session.values.bool("count-only") && session.style.format != .fields {
            throw .arguments("--count-only is only for `--write-out=fields`")
        }
        guard session.values.bool("print-value-only") else { return }
        guard session.style.format == .simple else {
            throw .arguments("print-value-only is only for `--write-out=simple`")
        }
        session.style.valueOnly = true
    }

    /// Receives the range in chunks whose size the member chooses. The simple format prints keys as they arrive; the other formats need the
    /// whole response.
    private static func stream(_ request: RangeRequest, _ session: inout CtlSession) async throws(ToolError) {
        var request = request
        // RangeStream only supports key order, and `--sort-by` without `--order` would otherwise imply a sort order.
        if session.values.text("order").isEmpty { request.sortOrder = .none }
        let stream = session.client.kv.rangeStream(request, session.options)
        var whole = RangeResponse()
        var isFirst = true
        while let chunk = try await orFail({ () async throws(ClientError) in try await stream.next()?.rangeResponse }) {
            if isFirst { try checkStyle(&session) }
            isFirst = false
            if session.style.format == .simple {
                try await session.show(.get(chunk))
            } else {
                whole.kvs += chunk.kvs
            }
            // Only the last chunk carries the header, `more` and `count`.
            if let header = chunk.header { (whole.header, whole.more, whole.count) = (header, chunk.more, chunk.count) }
        }
        if session.style.format != .simple { try await session.show(.get(whole)) }
    }

    static func delete(_ invocation: CtlInvocation) async throws(ToolError) {
        let request = try KeyArguments.delete(invocation.arguments, invocation.values)
        let session = try await CtlSession(invocation)
        if invocation.arguments.count > 1, !invocation.values.bool("range"), await session.conventions(session.options).delaysRangeDelete {
            let (first, end) = (GoStrconv.quote(request.key), GoStrconv.quote(request.rangeEnd))
            session.console.errorLine(
                "Warning: Keys between \(first) and \(end) will be deleted. Please interrupt the command within next 2 seconds to cancel. "
                    + "You can provide `--range` flag to avoid the delay.")
            // This task is never cancelled; a signal ends the process.
            try? await Task.sleep(for: .seconds(2))
        }
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.kv.deleteRange(request, session.options)
        }
        try await session.show(.delete(response))
    }

    static func transaction(_ invocation: CtlInvocation) async throws(ToolError) {
        try invocation.requireNoArguments("txn command does not accept argument")
        let request = try readTransaction(invocation)
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.kv.txn(request, session.options)
        }
        try await session.show(.transaction(response))
    }

    private static func readTransaction(_ invocation: CtlInvocation) throws(ToolError) -> TxnRequest {
        let input = StandardInput()
        let console = invocation.console
        let isAsking = invocation.values.bool("interactive")
        let script = TransactionScript(
            nextLine: { input.readLine().map(ArgumentBytesCodec.text) },
            prompt: isAsking ? { console.line($0) } : nil)
        return try script.read()
    }

    static func compact(_ invocation: CtlInvocation) async throws(ToolError) {
        let word = try invocation.singleArgument("compaction command needs 1 argument")
        let revision: Int64
        do { revision = try GoStrconv.parseInt(word) } catch {
            throw ToolError(.error, NumberArguments.errorMessage("ParseInt", word, error))
        }
        let session = try await CtlSession(invocation)
        let request = CompactionRequest(revision: revision, physical: invocation.values.bool("physical"))
        let options = request.physical ? session.optionsOfLongCall : session.options
        _ = try await orFail { () async throws(ClientError) in try await session.client.kv.compact(request, options) }
        session.console.line("compacted revision \(revision)")
    }
}
