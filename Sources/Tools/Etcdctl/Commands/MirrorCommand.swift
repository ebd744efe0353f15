// make-mirror: copies a range of keys to another cluster and keeps following its changes, with one transaction for each revision.

import CLI
import CoveyClient
import EtcdToolSupport
import GRPC
import Linux
import Primitives
import Protobuf
import Synchronization

enum MirrorCommand {
    /// How often the running total is printed.
    private static let reportEvery: Duration = .seconds(30)

    static func run(_ invocation: CtlInvocation) async throws(ToolError) {
        let destination = try invocation.singleArgument("make-mirror takes one destination argument")
        let values = invocation.values
        let session = try await CtlSession(invocation)
        if !values.text("dest-prefix").isEmpty && values.bool("no-dest-prefix") {
            throw .arguments("`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one")
        }
        var settings = session.settings
        settings.endpoints = [destination]
        settings.tls = try CertificateFlags(values, prefix: "dest-").tls(endpoints: settings.endpoints)
        settings.credentials = try CredentialFlags.credentials(invocation, userFlag: "dest-user", passwordFlag: "dest-password")
        settings.token = nil
        let target = try settings.open()
        try await CtlSession.logIn(target, settings)
        let mirror = KeyRangeMirror(
            source: session.client, target: target, prefix: ArgumentBytesCodec.bytes(of: values.text("prefix")),
            targetPrefix: values.bool("no-dest-prefix")
                ? [] : ArgumentBytesCodec.bytes(of: values.text(values.text("dest-prefix").isEmpty ? "prefix" : "dest-prefix")),
            operationsMax: Int(clamping: values.unsigned("max-txn-ops")))
        let reports = Task { await report(mirror.total, session.console) }
        defer { reports.cancel() }
        do throws(ClientError) {
            try await mirror.run(from: values.integer("rev"))
        } catch {
            throw ToolError(error)
        }
    }

    private static func report(_ total: KeyRangeMirror.KeyCounter, _ console: ToolConsole) async {
        while !Task.isCancelled {
            for _ in 0..<30 {
                // The loop's condition notices a cancellation.
                try? await Task.sleep(for: reportEvery / 30)
                console.progress("mirrored \(total.value) keys")
            }
            console.endProgress()
            console.line(String(total.value))
        }
    }
}

struct KeyRangeMirror: Sendable {
    let source: Client
    let target: Client
    let prefix: Bytes
    let targetPrefix: Bytes
    let operationsMax: Int
    let total = KeyCounter()

    /// The number of keys written or removed so far.
    final class KeyCounter: Sendable {
        private let count = Atomic<Int64>(0)
        var value: Int64 { count.load(ordering: .relaxed) }
        func add(_ more: Int) { count.add(Int64(more), ordering: .relaxed) }
    }

    /// Mirrors until an error occurs. If `revision` is above 1, it skips the initial copy and starts with the changes from that revision.
    func run(from revision: Int64) async throws(ClientError) {
        var next = revision
        if revision <= 1 { next = try await copyAll() + 1 }
        let feed = ReconnectingWatch(
            source,
            WatchCreateRequest(key: range.key, rangeEnd: range.end, startRevision: next))
        while let response = await feed.next() {
            guard !response.canceled, response.compactRevision == 0 else {
                throw ClientError(
                    code: response.compactRevision != 0 ? .outOfRange : .cancelled,
                    message: response.compactRevision != 0 ? EtcdError.compacted.message : response.cancelReason)
            }
            try await apply(response.events)
        }
        throw ClientError(EtcdError.contextCanceled)
    }

    private var range: RequestedRange { .prefix(prefix) }

    /// Copies all keys as they were at the revision of the first page, and returns that revision.
    private func copyAll() async throws(ClientError) -> Int64 {
        var revision: Int64 = 0
        var start = range.key
        while true {
            let request = RangeRequest(
                key: start, rangeEnd: range.end, limit: 1000, revision: revision, sortOrder: .ascend, sortTarget: .key)
            let page = try await source.kv.range(request)
            if revision == 0 { revision = page.header?.revision ?? 0 }
            for pair in page.kvs {
                _ = try await target.kv.put(PutRequest(key: destinationKey(pair.key), value: pair.value), .patient)
                total.add(1)
            }
            guard page.more, let last = page.kvs.last else { return revision }
            start = last.key + [0]
        }
    }

    /// Writes the changes of one source revision together, as far as the limit on operations allows.
    private func apply(_ events: [Event]) async throws(ClientError) {
        var operations: [RequestOp] = []
        var revision: Int64 = 0
        for event in events {
            guard let pair = event.kv else { continue }
            if !operations.isEmpty && (pair.modRevision != revision || operations.count >= operationsMax) {
                try await commit(&operations)
            }
            revision = pair.modRevision
            if event.type == .delete {
                operations.append(RequestOp(request: .requestDeleteRange(DeleteRangeRequest(key: destinationKey(pair.key)))))
            } else {
                operations.append(RequestOp(request: .requestPut(PutRequest(key: destinationKey(pair.key), value: pair.value))))
            }
        }
        try await commit(&operations)
    }

    /// The transaction is idempotent, so it is safe to retry.
    private func commit(_ operations: inout [RequestOp]) async throws(ClientError) {
        guard !operations.isEmpty else { return }
        _ = try await target.kv.txn(TxnRequest(success: operations), .patient)
        total.add(operations.count)
        operations = []
    }

    private func destinationKey(_ key: Bytes) -> Bytes { targetPrefix + key.dropFirst(prefix.count) }
}
