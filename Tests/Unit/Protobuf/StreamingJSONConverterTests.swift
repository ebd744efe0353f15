// Converting a message in chunks gives the same text as converting it whole, wherever it is split.

import JSON
import Primitives
import Protobuf
import Testing

@Suite struct StreamingJSONConverterTests {
    private static let header = ResponseHeader(clusterId: 1 << 60, revision: 7, raftTerm: 2)
    private static let pairs = (0..<3).map {
        KeyValue(key: [0x3c, UInt8($0)], modRevision: Int64($0), value: Bytes(repeating: 255, count: 70 * $0))
    }
    private static let range = RangeResponse(header: header, kvs: pairs, more: true, count: 300)

    private func check<Message: WireMessage>(_ message: Message) throws {
        var whole = JSONWriter(escapesHTML: true)
        whole.message(message)
        let bytes = message.encoded()
        for size in 1...max(1, bytes.count) {
            var (json, text) = (StreamingProtobufToJSON(Message.descriptor), Bytes())
            for start in stride(from: 0, to: bytes.count, by: size) {
                text += try json.convert(bytes.rawSpan.extracting(start..<min(bytes.count, start + size)), isLast: false)
            }
            text += try json.convert(RawSpan(), isLast: true)
            try #require(String(decoding: text, as: UTF8.self) == String(decoding: whole.bytes, as: UTF8.self), "chunks of \(size)")
        }
    }

    @Test func `ranges and the empty message`() throws {
        try check(Self.range)
        try check(RangeResponse())
    }

    @Test func `transactions inside of transactions`() throws {
        let deleted = DeleteRangeResponse(header: Self.header, deleted: 3, prevKvs: Self.pairs)
        let inner = TxnResponse(header: ResponseHeader(), responses: [ResponseOp(response: .responseDeleteRange(deleted)), ResponseOp()])
        let responses: [ResponseOp.Response] = [.responseTxn(inner), .responseRange(Self.range), .responsePut(PutResponse())]
        try check(TxnResponse(header: Self.header, succeeded: true, responses: responses.map { ResponseOp(response: $0) }))
    }

    @Test func events() throws {
        let events = Self.pairs.map { Event(type: $0.modRevision == 1 ? .delete : .put, kv: $0, prevKv: $0) }
        try check(WatchResponse(header: Self.header, watchId: 4, fragment: true, events: events))
    }

    @Test func `a message that ends too early is an error`() {
        let bytes = RangeResponse(kvs: Self.pairs).encoded()
        var json = StreamingProtobufToJSON(RangeResponse.descriptor)
        #expect(throws: WireError.truncated) { try json.convert(bytes.rawSpan.extracting(first: bytes.count - 1), isLast: true) }
    }
}
