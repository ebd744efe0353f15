// What is compressed between members, how often, and what a receiver refuses.

import Primitives
import Raft
import RaftWire
import Testing

@testable import RaftTransport

@Suite struct EntryCompressorTests {
    private let compressor = EntryCompressor()
    private let text = Bytes(repeating: 7, count: 10_000)

    private func message(_ data: [Bytes?], from first: Int = 1) -> Message {
        let entries = data.enumerated().map { Entry(term: 1, index: LogIndex(first + $0.offset), data: $0.element) }
        return Message(.append, to: MemberID(2), from: MemberID(1), entries: entries)
    }

    /// Returns the message as it is sent, after checking that it is restored.
    @discardableResult
    private func send(_ original: Message) throws -> Message {
        var sent = original
        _ = compressor.compress(&sent)
        var received = sent
        try EntryDecompressor().decompress(&received)
        #expect(received == original)
        return sent
    }

    @Test func `small entries are unchanged, unless they look compressed`() throws {
        let small = message([nil, [], Bytes(text.prefix(EntryCompressor.entryBytesMin - 1))])
        #expect(try send(small) == small && compressor.batchBytes == 0)
        try send(message([[0], [0, 0, 0, 0, 1, 9], [0] + text]))
        try send(try send(message([text])))
    }

    @Test func `an entry is compressed once for all followers`() throws {
        for _ in 0..<4 { #expect(try send(message([text])).entries[0].data!.count < 100) }
        #expect(compressor.batchBytes == text.count)
        try send(message([text + [1]]))
    }

    @Test func `incompressible entries are rarely tried, and compression resumes after them`() throws {
        var random = SeededRandom(seed: 1)
        let noise = [1] + (1..<4_000).map { _ in UInt8(truncatingIfNeeded: random.next()) }
        let original = message(Array(repeating: noise, count: 300))
        #expect(try send(original) == original && compressor.batchBytes <= 10 * noise.count)
        #expect(try send(message(Array(repeating: text, count: 64))).entries[63].data!.count < 100)
    }

    @Test func `the work per batch is bounded`() throws {
        #expect(try send(message(Array(repeating: text, count: 500))).entries[499].data == text)
        compressor.endBatch()
        #expect(try send(message([text], from: 501)).entries[0].data != text)
    }

    @Test func `damaged and oversized entries are refused`() throws {
        let good = try #require(try send(message([text])).entries[0].data)
        let frame = Bytes(good.dropFirst(5))
        let wrongSizes: [Bytes] = [[0, 0, 0, 0, 9], [0, 0, 1, 0, 0], [0, 255, 255, 255, 255]]
        let cases: [[Bytes]] = [[[0]], [Bytes(good.dropLast())], [good + frame], Array(repeating: good, count: 500)]
        for data in cases + wrongSizes.map({ [$0 + frame] }) {
            var received = message(data)
            #expect(throws: PeerWireError.self) { try EntryDecompressor().decompress(&received) }
        }
    }
}
