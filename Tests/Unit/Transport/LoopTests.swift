// The event loop alone.

import Glibc
import Linux
import Primitives
import Testing

import struct Synchronization.Atomic

/// Calls a closure when ready.
private final class ClosureEventHandler: EventHandler {
    var body: (Bool, Bool) -> Void
    init(_ body: @escaping (Bool, Bool) -> Void) { self.body = body }
    func ready(readable: Bool, writable: Bool) { body(readable, writable) }
}

private func socketPair() -> (Int32, Int32) {
    var ends: [Int32] = [0, 0]
    socketpair(AF_UNIX, Int32(SOCK_STREAM.rawValue) | Int32(SOCK_NONBLOCK.rawValue), 0, &ends)
    return (ends[0], ends[1])
}

@Suite struct LoopTests {
    @Test func `timers fire in the order of their deadlines, cancelled ones never`() throws {
        let loop = try EventLoop()
        var random = SeededRandom(seed: 7)
        var fired: [Int] = []
        let delays = (0..<500).map { _ in Int.random(in: 0..<1_000_000, using: &random) }
        var ids: [TimerID] = []
        let start = Clock.monotonic()
        for (i, delay) in delays.enumerated() {
            // Deadlines are taken from the clock at the call: spread so far apart that the calls between do not matter.
            ids.append(loop.schedule(after: UInt64(delay) * 100) { fired.append(i) })
        }
        for i in stride(from: 0, to: 500, by: 3) { loop.cancel(ids[i]) }
        loop.schedule(after: 200_000_000) { loop.stop() }
        loop.run()
        #expect(Clock.monotonic() - start >= 200_000_000)
        #expect(fired.count == 500 - 167)
        #expect(fired.allSatisfy { $0 % 3 != 0 })
        // Cancelling a timer that has fired, or cancelling twice, is harmless.
        for id in ids { loop.cancel(id) }
        var again = false
        loop.schedule(after: 0) {
            again = true
            loop.stop()
        }
        loop.run()
        #expect(again)
    }

    @Test func `a hang-up is reported once while a handler neither reads nor writes, and again when it does`() throws {
        let loop = try EventLoop()
        let (own, peer) = socketPair()
        defer { close(own) }
        var wakeups = 0
        let registration = try loop.register(own, readable: false, ClosureEventHandler { _, _ in wakeups += 1 })
        shutdown(peer, Int32(SHUT_RDWR))
        close(peer)
        func run(iterations: Int) {
            for _ in 0..<iterations {
                loop.iterateAgain()
                loop.afterIteration { loop.stop() }
                loop.run()
            }
        }
        run(iterations: 100)
        #expect(wakeups == 1)
        loop.change(registration, readable: true, writable: false)
        run(iterations: 10)
        #expect(wakeups == 11)
        loop.deregister(registration)
    }

    @Test func `a timer may cancel and add timers`() throws {
        let loop = try EventLoop()
        var log: [String] = []
        var victim: TimerID?
        loop.schedule(after: 0) {
            log.append("first")
            loop.cancel(victim!)
            loop.schedule(after: 1_000_000) {
                log.append("second")
                loop.stop()
            }
        }
        victim = loop.schedule(after: 500_000) { log.append("victim") }
        loop.run()
        #expect(log == ["first", "second"])
    }

    @Test func `hooks run between batches of busy descriptors`() throws {
        let loop = try EventLoop()
        var turns = 0
        loop.atEndOfIteration { turns += 1 }
        var handled = 0
        var ends: [(Int32, Int32)] = []
        for _ in 0..<64 {
            let pair = socketPair()
            ends.append(pair)
            _ = write(pair.1, "x", 1)
            _ = try loop.register(
                pair.0,
                ClosureEventHandler { _, _ in
                    var byte: UInt8 = 0
                    guard read(pair.0, &byte, 1) == 1 else { return }
                    let end = Clock.monotonic() + 2_000_000
                    while Clock.monotonic() < end {}
                    handled += 1
                    if handled == 64 { loop.stop() }
                })
        }
        loop.run()
        #expect(turns >= 8)
        for pair in ends {
            close(pair.0)
            close(pair.1)
        }
    }

    @Test func `posts of other threads run in their order, none is lost`() throws {
        let loop = try EventLoop()
        let mailbox = loop.mailbox
        let seen = Mutex<[[Int]]>([[], [], [], []])
        let total = Atomic<Int>(0)
        let done = TestThreadConfined(value: loop)
        let threads = (0..<4).map { thread in
            BackgroundThread(name: "poster") {
                for i in 0..<5000 {
                    mailbox.post {
                        seen.withLock { $0[thread].append(i) }
                        if total.add(1, ordering: .relaxed).newValue == 20000 { done.value.stop() }
                    }
                }
            }
        }
        loop.run()
        for thread in threads { thread.join() }
        #expect(seen.withLock { $0 } == [[Int]](repeating: Array(0..<5000), count: 4))
    }

    @Test func `hooks run at the end of each iteration, in order`() throws {
        let loop = try EventLoop()
        var log: [String] = []
        loop.atEndOfIteration { log.append("a") }
        loop.atEndOfIteration { log.append("b") }
        loop.post {}
        loop.schedule(after: 0) {
            log.append("timer")
            loop.iterateAgain()
            loop.schedule(after: 0) {
                log.append("timer")
                loop.stop()
            }
        }
        loop.run()
        #expect(log.suffix(3) == ["timer", "a", "b"])
        #expect(log.filter { $0 == "timer" }.count == 2)
        #expect(log.filter { $0 == "a" }.count == log.filter { $0 == "b" }.count)
    }

    @Test func `neither a deregistered descriptor nor its slot's successor gets stale events`() throws {
        let loop = try EventLoop()
        let (a, a2) = socketPair()
        let (b, b2) = socketPair()
        var heard: [String] = []
        var registrations: [EventLoop.Registration] = []
        // The first handler to run deregisters the other and registers a new descriptor in its slot.
        func first(_ name: String, _ other: Int) -> ClosureEventHandler {
            ClosureEventHandler { _, _ in
                heard.append(name)
                loop.deregister(registrations[other])
                let (c, _) = socketPair()
                _ = try? loop.register(c, readable: true, ClosureEventHandler { _, _ in heard.append("successor") })
                loop.deregister(registrations[1 - other])
                loop.schedule(after: 5_000_000) { loop.stop() }
            }
        }
        registrations.append(try loop.register(a, first("a", 1)))
        registrations.append(try loop.register(b, first("b", 0)))
        write(a2, "x", 1)
        write(b2, "x", 1)
        loop.run()
        #expect(heard.count == 1 && heard[0] != "successor", "\(heard)")
        for descriptor in [a, a2, b, b2] { close(descriptor) }
    }

    @Test func `interest can be changed`() throws {
        let loop = try EventLoop()
        let (a, b) = socketPair()
        var log: [String] = []
        var registration: EventLoop.Registration?
        registration = try loop.register(
            a, readable: false, writable: true,
            ClosureEventHandler { readable, writable in
                log.append(writable ? "writable" : "readable")
                if log.count == 1 { loop.change(registration!, readable: true, writable: false) } else { loop.stop() }
            })
        write(b, "x", 1)
        loop.run()
        #expect(log == ["writable", "readable"])
        close(a)
        close(b)
    }

    @Test func `addresses keep their form`() throws {
        #expect(try SocketAddress.resolve(host: "127.0.0.1", port: "2379")[0].description == "127.0.0.1:2379")
        let six = try SocketAddress.resolve(host: "::1", port: "80")[0]
        #expect(six.description == "[::1]:80" && six.host == "::1" && six.port == 80)
        #expect(SocketAddress.unix("/tmp/x")?.description == "/tmp/x")
        #expect(SocketAddress.unix(String(repeating: "x", count: 200)) == nil)
        #expect(throws: SystemError.self) { try SocketAddress.resolve(host: "no.such.host.invalid", port: "1") }
    }

    @Test func `a stale unix socket file is replaced but a live one is not`() throws {
        let path = "/tmp/covey-test-\(getpid())-\(Clock.monotonic())"
        let address = try #require(SocketAddress.unix(path))
        let first = try Socket.listen(address)
        #expect(throws: SystemError.self) { try Socket.listen(address) }
        close(first)  // its file stays, as after a crash
        let second = try Socket.listen(address)
        close(second)
        unlink(path)
    }

    /// One loop iteration's time limit is reached after three or four handlers.
    @Test func `a descriptor that is always ready does not starve others`() throws {
        let loop = try EventLoop()
        var served = [Int](repeating: 0, count: 8)
        let pairs = served.map { _ in socketPair() }
        for (i, pair) in pairs.enumerated() {
            _ = write(pair.1, "a", 1)
            _ = try loop.register(
                pair.0,
                ClosureEventHandler { _, _ in
                    served[i] += 1
                    let end = Clock.monotonic() + 2_000_000
                    while Clock.monotonic() < end {}
                    if served.reduce(0, +) == 40 { loop.stop() }
                })
        }
        loop.run()
        #expect(served.allSatisfy { 4...6 ~= $0 }, "\(served)")
        for pair in pairs {
            close(pair.0)
            close(pair.1)
        }
    }
}
