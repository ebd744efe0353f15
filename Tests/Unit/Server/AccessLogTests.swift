// Which calls and keys the access log records.

import GRPC
import JSON
import Linux
import Primitives
import Protobuf
import StateMachine
import Telemetry
import TestSupport
import Testing
import Transport

@testable import API
@testable import Daemon
@testable import Replica

@Suite struct AccessLogTests {
    /// A single member whose access log is read after all calls have completed.
    private final class Fixture {
        let directory = temporaryDirectory("access")
        let loop: EventLoop
        let member: Replica
        let api: ClientAPI
        private let log: AccessLog
        private var steps: [(method: String, message: Bytes)] = []
        private(set) var responses: [Result<Bytes, GRPCStatus>] = []

        init(_ wanted: AccessLog.Filter) throws {
            loop = try EventLoop()
            member = try Replica(in: directory, loop)
            var settings = AccessLog.Settings()
            settings.output = directory + "/access.log"
            settings.filter = wanted
            log = try AccessLog(settings, loop)
            api = ClientAPI(member: member, server: HTTPServer(loop: loop, router: GRPCRouter()), hasher: NoPasswords(), accessLog: log)
            member.start(nil)
        }

        func call(_ method: String, _ message: some WireMessage) { steps.append((method, message.encoded())) }

        private func next() {
            guard !steps.isEmpty else { return loop.stop() }
            let step = steps.removeFirst()
            guard let serve = api.methods.unary[step.method] else { fatalError("no method \(step.method)") }
            serve(
                .plain, step.message.rawSpan,
                .body { [unowned self] result in
                    responses.append(result)
                    // Not from inside of the call.
                    loop.schedule(after: 0) { [unowned self] in next() }
                })
        }

        /// The lines, each as `call keys revision changed outcome`.
        func lines() throws -> [String] {
            loop.schedule(after: 0) { [unowned self] in next() }
            loop.run()
            log.finish()
            member.stop()
            let text = ServerCommand.readFile(directory + "/access.log")
            let bytes = try text.get()
            #expect(!String(decoding: bytes, as: UTF8.self).contains("hidden"), "values are never logged")
            return try bytes.split(separator: 0x0a).map { line in
                let json = try JSONValue(parsing: Bytes(line))
                let revision = json["revision"]?.int64.map { " \($0)" } ?? ""
                let isChange = json["changed"]?.bool == true ? " changed" : ""
                return "\(json["call"]?.string ?? "") \(json["keys"]?.text() ?? "")\(revision)\(isChange) \(json["outcome"]?.string ?? "")"
            }
        }
    }

    private func put(_ key: String, lease: Int64 = 0) -> PutRequest {
        PutRequest(key: Bytes(key.utf8), value: Bytes("hidden".utf8), lease: lease)
    }

    private func range(_ key: String, _ end: String = "") -> RangeRequest {
        RangeRequest(key: Bytes(key.utf8), rangeEnd: Bytes(end.utf8))
    }

    @Test func `writes are logged with their effect`() throws {
        let bench = try Fixture(AccessLog.Filter())
        bench.call("/etcdserverpb.KV/Put", put("/a"))
        bench.call("/etcdserverpb.KV/Range", range("/a"))
        bench.call("/etcdserverpb.KV/Put", put("/b", lease: 77))
        bench.call("/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key: Bytes("/x".utf8)))
        bench.call("/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key: Bytes("/".utf8), rangeEnd: Bytes("0".utf8)))
        bench.call(
            "/etcdserverpb.KV/Txn",
            TxnRequest(
                success: [RequestOp(request: .requestPut(put("/c"))), RequestOp(request: .requestRange(range("/a")))],
                failure: [RequestOp(request: .requestDeleteRange(DeleteRangeRequest(key: Bytes("/d".utf8))))]))
        let lines = try bench.lines()
        #expect(
            lines == [
                #"Put [{"put":"/a"}] 2 changed ok"#,
                #"Put [{"put":"/b"}] etcdserver: requested lease not found"#,
                #"DeleteRange [{"delete":"/x"}] 2 ok"#,
                #"DeleteRange [{"delete":"/","end":"0"}] 3 changed ok"#,
                #"Txn [{"put":"/c"},{"delete":"/d"}] 4 changed ok"#,
            ])
    }

    @Test func `a prefix filter matches every overlapping range`() throws {
        let bench = try Fixture(AccessLog.Filter(reads: true, writes: true, prefixes: [Bytes("/s/".utf8)]))
        for key in ["/r", "/s/1", "/s"] { bench.call("/etcdserverpb.KV/Put", put(key)) }
        for (key, end) in [("/s/1", ""), ("/a", "/b"), ("/a", "/s/"), ("/a", "/s0"), ("/s/5", "/s/6"), ("/a", "\0"), ("/t", "\0")] {
            bench.call("/etcdserverpb.KV/Range", range(key, end))
        }
        let lines = try bench.lines()
        #expect(
            lines == [
                #"Put [{"put":"/s/1"}] 3 changed ok"#,
                #"Range [{"get":"/s/1"}] 4 ok"#,
                #"Range [{"get":"/a","end":"/s0"}] 4 ok"#,
                #"Range [{"get":"/s/5","end":"/s/6"}] 4 ok"#,
                #"Range [{"get":"/a","end":"\\x00"}] 4 ok"#,
            ])
    }

    @Test func `keys deleted with their lease are logged`() throws {
        let bench = try Fixture(AccessLog.Filter())
        bench.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ttl: 600, id: 7))
        for key in ["/a", "/b"] { bench.call("/etcdserverpb.KV/Put", put(key, lease: 7)) }
        bench.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(id: 7))
        #expect(try bench.lines().last == #"LeaseRevoke [{"delete":"/a"},{"delete":"/b"}] 4 changed ok"#)
    }

    @Test func `the keys of a large lease are logged incrementally`() throws {
        let keys = 2 * ReplicaSettings().incrementalKeysMin
        let bench = try Fixture(AccessLog.Filter(prefixes: [Bytes("/7".utf8)]))
        bench.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ttl: 600, id: 7))
        for first in stride(from: 0, to: keys, by: 100) {
            let puts = (first..<first + 100).map { RequestOp(request: .requestPut(put($0 == 7 ? "/7" : "/k\($0)", lease: 7))) }
            bench.call("/etcdserverpb.KV/Txn", TxnRequest(success: puts))
        }
        bench.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(id: 7))
        #expect(try bench.lines().last == #"LeaseRevoke [{"delete":"/7"}] 42 changed ok"#)
    }

    /// The keys of a transaction as its line has them.
    private func text(_ message: RawSpan, _ wanted: AccessLog.Filter = AccessLog.Filter()) -> String {
        var keys = AccessedKeys(wanted)
        keys.txn(message)
        var record = AccessLogRecord(.txn)
        var (page, lines, text) = (AccessLogBatch(), AccessLogFormatter(), Bytes())
        record.caller = page.add(caller: [])
        precondition(page.append(record, keys: keys.list), "the record fits")
        lines.append(page, to: &text)
        return String(String(decoding: text, as: UTF8.self).split(separator: "\"keys\":[")[1].prefix { $0 != "]" })
    }

    @Test(arguments: [1, 4, 5, WireReader.nestedTxnMax])
    func `operations and compares are logged at every depth that the server accepts`(depth: Int) {
        var txn = TxnRequest(compare: [Compare(key: Bytes("/guard".utf8))], failure: [RequestOp(request: .requestPut(put("/deep")))])
        for _ in 1..<depth { txn = TxnRequest(success: [RequestOp(request: .requestTxn(txn))]) }
        #expect(text(txn.encoded().rawSpan, AccessLog.Filter(reads: true)) == #"{"put":"/deep"},{"compare":"/guard"}"#)
        #expect(text(txn.encoded().rawSpan) == #"{"put":"/deep"}"#)
    }

    @Test func `neither padding nor a repeated field hides a key`() throws {
        let hidden = RequestOp(request: .requestPut(put("/hidden")))
        let padding = Array(repeating: RequestOp(request: .requestRange(range("/x"))), count: 2_000)
        #expect(text(TxnRequest(success: padding + [hidden]).encoded().rawSpan) == #"{"put":"/hidden"}"#)

        // The nested transaction occurs twice in one operation. Decoding merges the two.
        let operation = [TxnRequest(success: [hidden]), TxnRequest()].flatMap { RequestOp(request: .requestTxn($0)).encoded() }
        let message: Bytes = [0x12, UInt8(operation.count)] + operation
        #expect(try TxnRequest(decoding: message.rawSpan).success == [RequestOp(request: .requestTxn(TxnRequest(success: [hidden])))])
        #expect(text(message.rawSpan) == #"{"put":"/hidden"}"#)
    }

    @Test func `only other records refill the budget for refusals`() {
        var budget = RejectedCallLogBudget(fileMegabytes: 1)
        func admitted() -> Int { (0..<10_000).count { _ in budget.admitRefusal(textBytes: 0) } }
        #expect(admitted() == 204)
        #expect(admitted() == 0)
        for _ in 0..<520 { budget.noteRecord(keyBytes: 0) }
        #expect(admitted() == 10)
    }

    /// The access log parses requests before they are validated.
    @Test func `records of unvalidated requests are bounded`() throws {
        var nested = TxnRequest(success: [RequestOp(request: .requestPut(put("/deep")))])
        for _ in 0..<200 { nested = TxnRequest(success: [RequestOp(request: .requestTxn(nested))]) }
        #expect(text(nested.encoded().rawSpan) == #"{"more":1}"#)

        let long = String(repeating: "\u{1b}", count: 5_000)
        let many = TxnRequest(success: (0..<3_000).map { _ in RequestOp(request: .requestPut(put(long))) }).encoded()
        let formatted = text(many.rawSpan)
        let shown = formatted.split(separator: #"{"put""#).count
        #expect(
            formatted.utf8.count <= AccessLogFormatter.keysBytesMax && shown > 1 && formatted.hasSuffix("{\"more\":\(3_000 - shown)}"),
            "\(shown) shown")
        #expect(text(many.rawSpan.extracting(first: 20_000)) == "", "what does not decode names no key")
    }
}
