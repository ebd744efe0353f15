// A client that requests a snapshot and does not read it cannot keep the store's pages in use.

import GRPC
import Linux
import Primitives
import Protobuf
import StateMachine
import TestSupport
import Testing
import Transport

@testable import API
@testable import Daemon
@testable import Replica

@Suite struct SnapshotStreamTests {
    /// A client that never reads.
    private final class StalledOutlet: StreamOutlet {
        var waiting = 0
        var asked = 0
        var ended: (GRPCStatus) -> Void = { _ in }
        var began: () -> Void = {}

        func send(_ encode: (inout Bytes) -> Void) -> Int? {
            var message: Bytes = []
            encode(&message)
            if waiting == 0 { began() }
            waiting += message.count
            return waiting
        }

        func begin(rest: Int, _ encode: (inout Bytes) -> Void) { Issue.record("a snapshot is sent in whole messages") }
        func sendRemainder(_ part: RawSpan) { Issue.record("a snapshot is sent in whole messages") }
        func finish(_ status: GRPCStatus) { ended(status) }
        func notifyWritable() { asked += 1 }
        var connection: Int32 { -1 }
        var queuedBytes: Int { waiting }
    }

    @Test func `a client that stops reading is disconnected and its store view released`() throws {
        let directory = temporaryDirectory("snapshot-stream")
        let loop = try EventLoop()
        var settings = ReplicaSettings()
        settings.snapshotTimeout = 1
        let member = try Replica(in: directory, loop, settings: settings)
        let api = ClientAPI(member: member, server: HTTPServer(loop: loop, router: GRPCRouter()), hasher: NoPasswords())
        member.start(nil)

        let outlet = StalledOutlet()
        var status: GRPCStatus?
        // The scan thread releases the image asynchronously.
        func waitForStore() {
            if member.store.lmdb.openReads == 0 { loop.stop() } else { loop.schedule(after: 1_000_000, waitForStore) }
        }
        outlet.ended = {
            status = $0
            waitForStore()
        }
        defer { withExtendedLifetime(api) {} }
        let stream = SnapshotStream(member, Worker(name: "scans"), .internalCaller, outlet)
        // A transport may call `writable` spuriously. That must not produce more chunks.
        outlet.began = { [unowned stream] in for _ in 0..<3 { stream.writable() } }
        var left = 4
        for number in 0..<left {
            var put = PutRequest()
            (put.key, put.value) = ([UInt8(number)], Bytes(repeating: 7, count: 1_000_000))
            let message = put.encoded()
            member.proposals.add(
                try CheckedPut(message.rawSpan).checked, identity: .anonymous,
                .body { _ in
                    left -= 1
                    if left == 0 { stream.message(SnapshotRequest().encoded().rawSpan) }
                })
        }
        loop.schedule(after: 60_000_000_000) { loop.stop() }
        loop.run()
        #expect(status?.code == .deadlineExceeded && outlet.asked == 1)
        #expect(outlet.waiting < 3_000_000, "no more was made than may wait, and a round")
        #expect(member.store.lmdb.openReads == 0)
        member.stop()
    }
}
