// Prefix quotas are enforced before proposing, and count in-flight writes.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import StateMachine
import TestSupport
import Testing
import Transport

@testable import API
@testable import Replica

@Suite struct QuotaServiceTests {
    private func put(_ key: String, _ value: Bytes) -> (String, Bytes) {
        ("/etcdserverpb.KV/Put", PutRequest(key: Bytes(key.utf8), value: value).encoded())
    }

    @Test func `what exceeds a quota is refused, also when it comes all at once`() throws {
        let directory = temporaryDirectory("quotas")
        let loop = try EventLoop()
        let member = try Replica(in: directory, loop)
        let api = ClientAPI(member: member, server: HTTPServer(loop: loop, router: GRPCRouter()), hasher: NoPasswords())
        member.start(nil)

        /// All in one loop iteration.
        func ask(_ calls: [(String, Bytes)]) -> [GRPCStatus?] {
            var responses = [GRPCStatus?](repeating: nil, count: calls.count)
            var left = calls.count
            loop.schedule(after: 0) {
                for (place, call) in calls.enumerated() {
                    api.methods.unary[call.0]!(
                        .plain, call.1.rawSpan,
                        .body { result in
                            if case .failure(let status) = result { responses[place] = status }
                            left -= 1
                            if left == 0 { loop.schedule(after: 0) { loop.stop() } }
                        })
                }
            }
            loop.run()
            return responses
        }
        let kilobyte = Bytes(repeating: 7, count: 1_000)
        #expect(ask([put("covey.io/quotas//a/", Bytes("5000".utf8))]) == [nil])
        let responses = ask((0..<8).map { put("/a/\($0)", kilobyte) } + [put("/b", kilobyte)])
        #expect(responses.map { $0 == nil } == [true, true, true, true, false, false, false, false, true])
        let refusal = try #require(responses[4])
        #expect(refusal.code == .failedPrecondition && refusal.message.hasPrefix("covey: quota exceeded: keys below /a/ take "))
        #expect(member.applier.quotas.quotas[0].reserved == 0)

        let delete = ("/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key: Bytes("/a/0".utf8)).encoded())
        #expect(ask([delete]) == [nil])
        #expect(ask([put("/a/9", kilobyte)]) == [nil])
        #expect(ask([put("/a/10", kilobyte)])[0]?.code == .failedPrecondition)

        #expect(ask([put("covey.io/quotas//a/", Bytes("9000".utf8))]) == [nil])
        #expect(ask([put("/a/10", kilobyte)]) == [nil])

        // A deletion of very many keys is counted while it is applied in slices, and may take a rule with it.
        let used = member.applier.quotas.quotas[0].used
        for (end, rulesLeft) in [("/a0", 1), ("d", 0)] {
            #expect(ask([put("covey.io/quotas//a/", Bytes("900000".utf8))]) == [nil])
            #expect(ask((0..<ReplicaSettings().incrementalKeysMin).map { put("/a/x\($0)", []) }).allSatisfy { $0 == nil })
            let many = DeleteRangeRequest(key: Bytes("/a/x".utf8), rangeEnd: Bytes(end.utf8))
            #expect(member.applier.quotas.quotas[0].used > used && ask([(delete.0, many.encoded())]) == [nil])
            #expect(member.applier.quotas.quotas.map(\.used) == Array(repeating: used, count: rulesLeft))
        }
        member.stop()
    }
}
