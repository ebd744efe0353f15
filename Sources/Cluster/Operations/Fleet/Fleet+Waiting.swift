// Waits for the result of a step, and tells people why it takes long.

import AgentAPI
import Linux
import Planner
import Protobuf

extension Fleet {
    /// `host`: the host whose server is waited for. Its last words are shown, and the wait ends early when it keeps crashing.
    package func wait(
        seconds: Int, _ what: String, of host: String? = nil, every: Duration = .milliseconds(100),
        endsMax: UInt32 = StartupMonitor.exitsMax,
        _ isTrue: @escaping @Sendable () async -> Bool
    ) async throws(OperationError) {
        let began = Clock.monotonic()
        let end = began + UInt64(seconds) * 1_000_000_000
        var waiting = WaitReporter(since: began)
        var starting = StartupMonitor(endsMax: endsMax)
        var nextPoll = began + 1_000_000_000
        defer { progressPublisher.publish { $0.waiting = "" } }
        while !(await isTrue()) {
            let now = Clock.monotonic()
            var unit: AgentPB.UnitState?
            if let host, now >= nextPoll || now >= end {
                nextPoll = now + 1_000_000_000
                unit = await agents.observe([host], cluster, retriesWhenBusy: false)[host]?.unit
                if let unit, let why = starting.failureReason(unit) {
                    throw OperationError(code: 4, text: "\(what): \(why)", isCrashLooping: true)
                }
            }
            guard now < end else { throw OperationError(code: 4, text: "\(what) (waited \(seconds) s)\(unit?.lastLogSuffix ?? "")") }
            if interruption.isRequested { throw OperationError(code: 4, text: "interrupted while waiting: \(what) yet") }
            if host == nil || unit != nil, waiting.isDue(at: now) {
                let why = unit.map { "; the server is \($0.summary)\($0.lastLogSuffix)" } ?? ""
                if let line = waiting.line("\(what) yet\(why)", at: now) {
                    events.log(line)
                    progressPublisher.publish { $0.waiting = "\(what) yet\(why)" }
                }
            }
            try? await Task.sleep(for: every)  // tasks are not cancelled
        }
    }
}
