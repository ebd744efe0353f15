// A member whose calls are traced, a client that records a trace, and a collector, all on one loop.

import GRPC
import Linux
import Primitives
import Protobuf
import Testing
import Transport

@testable import API
@testable import Replica

@Suite struct TraceTests {
    private static let caller = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331"

    @Test(arguments: [
        caller + "-01", caller + "-00", "cc" + caller.dropFirst(2) + "-01-more", caller + "-01-more", "ff" + caller.dropFirst(2) + "-01",
        caller.uppercased() + "-01", caller, "", "00-00000000000000000000000000000000-b7ad6b7169203331-01",
        "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
    ])
    func `only a valid header is a caller's trace`(header: String) {
        let context = TraceContext(Bytes(header.utf8))
        let isValid = header.hasPrefix(Self.caller) && header.count == 55 || header.hasPrefix("cc")
        #expect((context != nil) == isValid)
        if let context {
            #expect(context.trace == TraceID(high: 0x0af7_6519_16cd_43dd, low: 0x8448_eb21_1c80_319c))
            #expect(context.span == 0xb7ad_6b71_6920_3331)
            #expect(context.isSampled != header.hasSuffix("-00"))
        }
    }

    /// A field of a message whose fields are numbers, fixed numbers, and bytes.
    private func fields(_ bytes: Bytes) throws -> [UInt64: [Bytes]] {
        var found: [UInt64: [Bytes]] = [:]
        var at = 0
        func varint() -> UInt64 {
            var value: UInt64 = 0
            var shift: UInt64 = 0
            while true {
                let byte = bytes[at]
                at += 1
                value |= UInt64(byte & 0x7f) << shift
                if byte < 0x80 { return value }
                shift += 7
            }
        }
        while at < bytes.count {
            let tag = varint()
            var length = [1: 8, 5: 4][tag & 7] ?? 0
            if tag & 7 == 0 {
                found[tag >> 3, default: []].append([UInt8(truncatingIfNeeded: varint())])
                continue
            }
            if tag & 7 == 2 { length = Int(varint()) }
            found[tag >> 3, default: []].append(Array(bytes[at..<at + length]))
            at += length
        }
        return found
    }

    private struct Span: Hashable {
        var name = ""
        var trace = ""
        var id = ""
        var parent = ""
        var attributes: [String: Bytes] = [:]
    }

    private func spans(_ request: Bytes) throws -> [Span] {
        let resource = try fields(try #require(try fields(request)[1]?.first))
        let scope = try fields(try #require(resource[2]?.first))
        return try (scope[2] ?? []).map { bytes in
            let span = try fields(bytes)
            func hexadecimal(_ field: UInt64) -> String { Hexadecimal.encode(span[field]?.first ?? []) }
            var attributes: [String: Bytes] = [:]
            for pair in span[9] ?? [] {
                let pair = try fields(pair)
                attributes[String(decoding: pair[1]![0], as: UTF8.self)] = try fields(pair[2]![0]).values.first?.first
            }
            return Span(
                name: String(decoding: span[5]?.first ?? [], as: UTF8.self), trace: hexadecimal(1), id: hexadecimal(2),
                parent: hexadecimal(4), attributes: attributes)
        }
    }

    @Test func `a call is a part of its caller's trace, and has the parts it waited for`() throws {
        let loop = try EventLoop()
        var collected: [Bytes] = []
        let collecting = GRPCRouter()
        let collector = HTTPServer(loop: loop, router: collecting)
        collecting.unary("/opentelemetry.proto.collector.trace.v1.TraceService/Export") { context, message in
            collected.append(Bytes(message))
            collector.reply(context.call, [])
            loop.schedule(after: 0) { loop.stop() }
        }
        let listener = try Listener(LoopbackMember.anyPort, loop: loop) { collector.add($0) }
        var settings = Tracer.Settings()
        settings.address = "127.0.0.1:\(listener.address.port)"
        let tracer = Tracer(settings, loop) { message, _ in #expect(message == "distributed tracing enabled") }

        let member = try LoopbackMember(loop, tracer: tracer)
        func header(_ flags: String) -> [(name: String, value: [UInt8])] { [("traceparent", Bytes((Self.caller + flags).utf8))] }
        member.call(RPC.KV.put, PutRequest(key: Bytes("unseen".utf8)), header("-00"))
        member.call(RPC.KV.put, PutRequest(key: Bytes("alone".utf8)))
        member.call(RPC.KV.put, PutRequest(key: Bytes("a".utf8), value: Bytes("hidden".utf8)), header("-01"))
        member.call(RPC.KV.range, RangeRequest(key: Bytes("a".utf8)), header("-01"))
        member.call(RPC.KV.put, PutRequest(), header("-01"))
        member.post("/v3/kv/put", #"{"key": "aGlkZGVu"}"#, [("traceparent", Self.caller + "-00")])
        member.post("/v3/kv/range", #"{"key": "YQ=="}"#, [("traceparent", Self.caller + "-01")])
        member.run { tracer.exporter.send() }
        listener.stop()
        tracer.close()

        #expect(collected.count == 1)
        let found = try spans(try #require(collected.first))
        let calls = found.filter { $0.parent == "b7ad6b7169203331" }
        #expect(calls.map(\.name) == ["etcdserverpb.KV/Put", "etcdserverpb.KV/Range", "etcdserverpb.KV/Put", "etcdserverpb.KV/Range"])
        let codes = calls.map { String(decoding: $0.attributes["rpc.response.status_code"] ?? [], as: UTF8.self) }
        #expect(codes == ["OK", "OK", "INVALID_ARGUMENT", "OK"])
        #expect(found.allSatisfy { $0.trace == "0af7651916cd43dd8448eb211c80319c" })
        let put = try #require(found.first { $0.name == "put" })
        #expect(put.parent == calls[0].id && put.attributes == ["key": Bytes("a".utf8)])
        let parts = found.filter { $0.parent == put.id }.map(\.name)
        #expect(parts.contains("log") && parts.contains("apply"), "\(parts)")
        for call in [1, 3] { #expect(found.contains { $0.name == "range" && $0.parent == calls[call].id }) }
        #expect(!String(decoding: collected[0], as: UTF8.self).contains("hidden"), "values are never traced")
    }
}
