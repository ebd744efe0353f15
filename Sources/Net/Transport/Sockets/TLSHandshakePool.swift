// Runs TLS handshakes on a thread pool, because one costs as much as a hundred puts. A socket hands over its TLS session and the client's
// bytes, and gets the session back with the output. No other thread touches them in between.

import Glibc
import Linux
import Primitives

package final class TLSHandshakePool: Sendable {
    /// Shared by all servers of the process. Nil on a machine with a single processor, where nothing would be gained.
    static let shared: TLSHandshakePool? = {
        let processors = sysconf(Int32(_SC_NPROCESSORS_ONLN))
        return processors > 1 ? TLSHandshakePool(threads: min(threadsMax, processors - 1)) : nil
    }()
    private static let threadsMax = 8
    /// A step stays queued when its client disconnects, so the number of connections does not bound the queues.
    private static let stepsMax = 16_384
    private let stepCount = Mutex(0)

    /// One step of a handshake.
    /// Sendable: the loop's thread creates it and gets it back; only the pool thread uses it in between.
    final class Step: @unchecked Sendable {
        let socket: ServerSocket
        let tls: any TLSEngine
        /// Whether these are the client's first bytes, so that no work has been invested in this handshake yet.
        let isFirst: Bool
        private let bytes: [UInt8]
        private(set) var plain: [UInt8] = []
        private(set) var cipher: [UInt8] = []
        private(set) var shouldContinue = true
        /// The client's identity, once the handshake is complete.
        private(set) var peer: TLSHandshakeResult?

        init(_ socket: ServerSocket, _ tls: any TLSEngine, _ bytes: [UInt8], isFirst: Bool) {
            self.socket = socket
            self.tls = tls
            self.bytes = bytes
            self.isFirst = isFirst
        }

        fileprivate func perform() {
            // Under load, some waiting clients time out and reconnect. Their abandoned handshakes must not delay the new ones.
            if isFirst && socket.inputHasEnded {
                shouldContinue = false
                return
            }
            // Local variables avoid overlapping access, because the session writes to both buffers.
            let bytes = bytes
            var (plain, cipher): ([UInt8], [UInt8]) = ([], [])
            shouldContinue = tls.receive(bytes.rawSpan, plain: &plain, cipher: &cipher)
            (self.plain, self.cipher) = (plain, cipher)
            if tls.isEstablished { peer = TLSHandshakeResult(tls) }
        }
    }

    private let queues: [BlockingQueue<(isFirst: Bool, run: @Sendable () -> Void)>]
    /// The threads run for the lifetime of the process.
    private let threads: [BackgroundThread]

    private init(threads count: Int) {
        let queues = (0..<count).map { _ in BlockingQueue<(isFirst: Bool, run: @Sendable () -> Void)>() }
        self.queues = queues
        threads = queues.map { queue in
            BackgroundThread(name: "handshakes") {
                var line = HandshakeQueue<@Sendable () -> Void>()
                while let steps = queue.takeAll() {
                    line.add(steps)
                    while let step = line.next() {
                        step()
                        line.add(queue.takePending())
                    }
                }
            }
        }
    }

    /// Runs a handshake step on a pool thread, and then calls `finishHandshakeStep` on the socket's loop. Returns false if too many wait.
    func run(_ step: Step, _ mailbox: EventLoopMailbox) -> Bool {
        let hasRoom = stepCount.withLock { count in
            guard count < Self.stepsMax else { return false }
            count += 1
            return true
        }
        guard hasRoom else { return false }
        queues[Int(step.socket.number) % queues.count].push(
            (
                step.isFirst,
                {
                    step.perform()
                    self.stepCount.withLock { $0 -= 1 }
                    mailbox.post { step.socket.finishHandshakeStep(step) }
                }
            ))
        return true
    }
}

/// Orders handshake steps under overload. Handshakes in progress have priority over new ones: with round robin, each client would wait
/// until nearly all were done, and most would have timed out by then.
package struct HandshakeQueue<Step> {
    private var begun = Deque<Step>()
    private var new = Deque<Step>()

    package init() {}

    package mutating func add(_ steps: [(isFirst: Bool, run: Step)]) {
        for step in steps { if step.isFirst { new.append(step.run) } else { begun.append(step.run) } }
    }

    package mutating func next() -> Step? {
        if !begun.isEmpty { return begun.removeFirst() }
        return new.isEmpty ? nil : new.removeFirst()
    }
}
