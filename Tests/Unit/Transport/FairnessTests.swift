// A connection gets one time slice per loop iteration, however many calls it has sent.

import Linux
import Primitives
import TestSupport
import Testing
import Transport

@Suite struct FairnessTests {
    @Test(arguments: [0, 1]) func `a client with hundreds of calls does not go before one with a single call`(loops: Int) throws {
        let (began, mayGoOn) = (BlockingQueue<Void>(), BlockingQueue<Void>())
        let served = Mutex<[UInt8]>([])
        let server = TestServer(loops: loops, tls: nil) { server in
            server.router.unary("/a/Work") { [unowned server] context, message in
                let client = message[byte: 0]
                // The other client sends its call while the first of the many calls is being served.
                if served.withLock({ $0.isEmpty }) {
                    began.push(())
                    _ = mayGoOn.takeAll()
                }
                // Each call is a tenth of a millisecond of work. On a slow machine fewer fit into a time slice, which is harmless.
                let end = Clock.monotonic() + 100_000
                while Clock.monotonic() < end {}
                served.withLock { $0.append(client) }
                server.reply(context.call, [client])
            }
        }
        defer { server.stop() }
        let (crowd, single) = (try RawHTTP2Connection(port: server.port), try RawHTTP2Connection(port: server.port))
        for connection in [crowd, single] {
            connection.greet()
            connection.send(.request(1), .message(1, [1]))
            _ = try connection.next(.data)
        }
        let work = [(":path", "/a/Work")] + Frame.grpcFields.filter { $0.0 != ":path" }
        let streams = stride(from: 3, to: UInt32(803), by: 2)
        crowd.send(streams.flatMap { Frame.request($0, work).bytes + Frame.message($0, [1]).bytes })
        _ = began.takeAll()
        single.send(.request(3, work), .message(3, [2]))
        // Once an I/O thread has responded to the following frame, it has forwarded the call.
        if loops > 0 {
            single.send(Frame(.ping, [UInt8](repeating: 1, count: 8)))
            _ = try single.next(.ping)
        }
        mayGoOn.push(())
        _ = try single.next(.data)
        for _ in streams { _ = try crowd.next(.data) }
        let order = served.withLock { $0 }
        #expect(order.count == 401)
        #expect(try #require(order.firstIndex(of: 2)) < 40)
    }
}
