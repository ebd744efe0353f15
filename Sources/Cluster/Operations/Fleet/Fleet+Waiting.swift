// Waits for the result of a step, and tells people why it takes long.

import AgentAPI
import Linux
import Planner
import Protobuf

extension Fleet {
    /// `host`: the host whose server is waited for. Its last words are shown, and the wait ends early when it keeps crashing.
    package func wait(
        seconds: Int, _ what: String, of host: String? = nil, every: Duration = .milliseconds(100), endsMax: UInt32 = Starting.endsMax,
        _ isTrue: @escaping @Sendable () async -> Bool
    ) async throws(FleetFailure) {
        let began = Clock.monotonic()
        let end = began + UInt64(seconds) * 1_000_000_000
        var waiting = Waiting(since: began)
        var starting = Starting(endsMax: endsMax)
        var nextLook = began + 1_000_000_000
        defer { news.tell { $0.waiting = "" } }
        while !(await isTrue()) {
            let now = Clock.monotonic()
            var unit: AgentPB.UnitState?
            if let host, now >= nextLook || now >= end {
                nextLook = now + 1_000_000_000
                unit = await agents.observe([host], cluster, isPatient: false)[host]?.unit
                if let unit, let why = starting.hopeless(unit) { throw FleetFailure(code: 4, text: "\(what): \(why)", isHopeless: true) }
            }
            guard now < end else { throw FleetFailure(code: 4, text: "\(what) (waited \(seconds) s)\(unit?.said ?? "")") }
            if interruption.isAsked { throw FleetFailure(code: 4, text: "interrupted while waiting: \(what) yet") }
            if host == nil || unit != nil, waiting.isDue(at: now) {
                let why = unit.map { "; the server is \($0.words)\($0.said)" } ?? ""
                if let line = waiting.line("\(what) yet\(why)", at: now) {
                    events.tell(line)
                    news.tell { $0.waiting = "\(what) yet\(why)" }
                }
            }
            try? await Task.sleep(for: every)  // tasks are not cancelled
        }
    }
}
