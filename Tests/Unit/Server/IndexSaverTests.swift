// The index that a member saves while it serves.

import CoveyClient
import Linux
import Primitives
import Protobuf
import StateMachine
import Testing

@testable import Daemon
@testable import MVCC
@testable import Replica

@Suite struct IndexSaverTests {
    @Test func `a member saves its index when much was written, and the next start uses it`() throws {
        let loop = try EventLoop()
        let one = try LoopbackMember(loop)
        one.then { member in
            for number in 0..<3_000 {
                let message = PutRequest(key: [1, UInt8(number >> 8), UInt8(number & 255)], value: [1]).encoded()
                member.proposals.add(try CheckedPut(message.rawSpan).checked, identity: .anonymous, .discard)
            }
        }
        var logged: [String] = []
        // With a lower threshold, a slow machine would save the index before it has applied all puts.
        let saving = KeyIndexSaver(one.member, revisionsMin: 3_000, bytesMin: 0) { what, _ in
            logged.append(what)
            loop.stop()
        }
        one.call(RPC.KV.range, RangeRequest(key: [1]))
        one.run {}
        withExtendedLifetime(saving) {}
        #expect(logged == ["saved the index for the next start"])
        let kv = one.member.state.kv
        #expect(kv.unsavedRevisions == 0 && kv.savedRevision == kv.currentRevision)
        #expect(one.member.store.savedIndex().flatMap { SavedKeyIndex($0.reader) }?.currentRevision == kv.currentRevision)
    }
}
