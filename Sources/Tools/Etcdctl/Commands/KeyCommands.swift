// put, get, del, txn, compaction.

import CLI
import CoveyClient
import EtcdToolSupport
import Linux
import Primitives
import Protobuf

enum KeyCommands {
    static func put(_ invocation: Invocation) async throws(CtlFailure) {
        let request = try KeyArguments.put(invocation.words, invocation.values) { StandardInput().readAll() }
        let session = try await CtlSession(invocation)
        let answer = try await orFail { () async throws(ClientError) in
            try await session.client.kv.put(request, session.options)
        }
        try await session.show(.put(answer))
    }

    static func get(_ invocation: Invocation) async throws(CtlFailure) {
        let request = try KeyArguments.get(invocation.words, invocation.values)
        var session = try await CtlSession(invocation)
        if invocation.values.bool("stream") { return try await stream(request, &session) }
        var pages = session.style.format == .simple ? RangePages(request) : nil
        let first = pages?.next ?? request
        var answer = try await range(session, first)
        try checkStyle(&session)
        try await session.show(.get(answer))
        pages?.took(answer)
        // The timeout applies to each page separately, so that reading a million keys does not time out.
        while let request = pages?.next {
            answer = try await range(session, request)
            try await session.show(.get(answer))
            pages?.took(answer)
        }
    }

    /// Like etcdctl, this checks the output format only after the request.
    private static func checkStyle(_ session: inout CtlSession) throws(CtlFailure) {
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
    private static func stream(_ request: RangeRequest, _ session: inout CtlSession) async throws(CtlFailure) {
        var request = request
        // RangeStream only supports key order, and `--sort-by` without `--order` would otherwise imply a sort order.
        if session.values.text("order").isEmpty { request.sortOrder = .none }
        let stream = session.client.kv.rangeStream(request, session.options)
        var whole = RangeResponse()
        var isFirst = true
        while let piece = try await orFail({ () async throws(ClientError) in try await stream.next()?.rangeResponse }) {
            if isFirst { try checkStyle(&session) }
            isFirst = false
            if session.style.format == .simple {
                try await session.show(.get(piece))
            } else {
                whole.kvs += piece.kvs
            }
            // Only the last chunk has these fields.
            if let header = piece.header { (whole.header, whole.more, whole.count) = (header, piece.more, piece.count) }
        }
        if session.style.format != .simple { try await session.show(.get(whole)) }
    }

    private static func range(_ session: CtlSession, _ request: RangeRequest) async throws(CtlFailure) -> RangeResponse {
        try await orFail { () async throws(ClientError) in try await session.client.kv.range(request, session.options) }
    }

    static func delete(_ invocation: Invocation) async throws(CtlFailure) {
        let request = try KeyArguments.delete(invocation.words, invocation.values)
        let session = try await CtlSession(invocation)
        if invocation.words.count > 1, !invocation.values.bool("range"), await session.form(session.options).hesitates {
            let (first, end) = (GoText.quote(request.key), GoText.quote(request.rangeEnd))
            session.console.errorLine(
                "Warning: Keys between \(first) and \(end) will be deleted. Please interrupt the command within next 2 seconds to cancel. "
                    + "You can provide `--range` flag to avoid the delay.")
            // This task is never cancelled; a signal ends the process.
            try? await Task.sleep(for: .seconds(2))
        }
        let answer = try await orFail { () async throws(ClientError) in
            try await session.client.kv.deleteRange(request, session.options)
        }
        try await session.show(.delete(answer))
    }

    static func transaction(_ invocation: Invocation) async throws(CtlFailure) {
        try invocation.noWords("txn command does not accept argument")
        let request = try readTransaction(invocation)
        let session = try await CtlSession(invocation)
        let answer = try await orFail { () async throws(ClientError) in
            try await session.client.kv.txn(request, session.options)
        }
        try await session.show(.transaction(answer))
    }

    private static func readTransaction(_ invocation: Invocation) throws(CtlFailure) -> TxnRequest {
        let input = StandardInput()
        let console = invocation.console
        let isAsking = invocation.values.bool("interactive")
        let script = TransactionScript(
            nextLine: { input.readLine().map(ArgumentText.text) },
            prompt: isAsking ? { console.line($0) } : nil)
        return try script.read()
    }

    static func compact(_ invocation: Invocation) async throws(CtlFailure) {
        let word = try invocation.onlyWord("compaction command needs 1 argument")
        let revision: Int64
        do { revision = try GoText.parseInt(word) } catch {
            throw CtlFailure(.error, NumberWords.refusal("ParseInt", word, error))
        }
        let session = try await CtlSession(invocation)
        let request = CompactionRequest(revision: revision, physical: invocation.values.bool("physical"))
        // A physical compaction waits until the data is removed, so it has no time limit.
        let options = request.physical ? CallOptions() : session.options
        _ = try await orFail { () async throws(ClientError) in try await session.client.kv.compact(request, options) }
        session.console.line("compacted revision \(revision)")
    }
}
