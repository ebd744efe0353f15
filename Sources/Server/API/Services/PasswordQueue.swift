// Checking a password takes tens of milliseconds of CPU, and unauthenticated clients can trigger it. One thread therefore checks one
// password at a time, in fair order (`FairQueue`), and skips calls that were cancelled.

import GRPC
import Linux
import Primitives
import Replica
import Transport

final class PasswordQueue {
    private struct Job {
        var call: ServerCall?
        /// Starts the work on the thread.
        var begin: () -> Void
        var refuse: () -> Void
    }

    /// The queue's capacity. A single client may fill it as long as no other client has a job queued.
    private static let waitingMax = 1_000

    private let member: Replica
    private let server: HTTPServer
    private let worker = Worker(name: "passwords")
    private var waiting = FairQueue<Job>(countMax: PasswordQueue.waitingMax)
    private var isBusy = false

    init(_ member: Replica, _ server: HTTPServer) {
        self.member = member
        self.server = server
    }

    /// Queues `work`, then calls `done` with its result. Neither runs if the call is cancelled while it is queued.
    func run<Result: Sendable>(
        _ caller: Caller, _ reply: Reply, _ work: @escaping @Sendable () -> Result, _ done: @escaping (Result) -> Void
    ) {
        let call = caller.call
        let job = Job(
            call: call,
            begin: { [unowned self] in
                worker.run(member.loop, work) { [unowned self] result in
                    invariant(isBusy, "one password is checked at a time")
                    isBusy = false
                    done(result)
                    next()
                }
            },
            refuse: { [unowned self] in member.respond(reply, .failure(EtcdError.tooManyRequests)) })
        let origin = FairQueue<Job>.Origin(
            host: call.flatMap { server.address(of: $0) }.map(PasswordQueue.host) ?? "", connection: call?.connection ?? -1)
        waiting.append(job, from: origin)?.refuse()
        next()
    }

    private func next() {
        while !isBusy, let job = waiting.removeFirst() {
            if let call = job.call, !server.isOpen(call) { continue }
            isBusy = true
            job.begin()
        }
    }

    /// An address without its port.
    private static func host(_ address: String) -> String {
        guard let colon = address.lastIndex(of: ":") else { return address }
        return String(address[..<colon])
    }
}
