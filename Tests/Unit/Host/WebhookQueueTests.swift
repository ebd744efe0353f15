// Which host sends an event to the webhook, and when.

import JSON
import Testing

@testable import Agent

@Suite struct WebhookQueueTests {
    /// One poll every ten seconds.
    private func queue(_ states: String..., from start: Int64 = 0) -> WebhookQueue {
        var queue = WebhookQueue()
        for (index, state) in states.enumerated() { queue.observeHealth(key: state, body: .null, at: start + Int64(index) * 10) }
        return queue
    }

    private func send(_ queue: inout WebhookQueue, _ peers: [String: [WebhookQueue.Receipt]], at now: Int64) -> [String] {
        var sent: [String] = []
        while let event = queue.next(on: "b", peers: peers, at: now) {
            queue.delivered(event, at: now)
            sent.append(event.key)
        }
        return sent
    }

    private func receipt(_ key: String, at time: Int64) -> WebhookQueue.Receipt {
        WebhookQueue.Receipt(kind: .health, key: key, observed: time, delivered: time)
    }

    @Test func `a passing state is ignored, but constant change is not`() {
        #expect(queue("ok", "ok", "bad", "ok", "ok").pending.map(\.key) == ["ok"])
        #expect(queue("ok", "ok", "x", "y", "x", "y", "x", "y").pending.map(\.key) == ["ok", "y"])
    }

    @Test func `a host waits only for the responding hosts before it`() {
        var (first, second) = (queue("bad", "bad"), queue("bad", "bad"))
        #expect(send(&first, ["c": []], at: 10) == ["bad"])
        #expect(send(&second, ["a": []], at: 39) == [])
        #expect(send(&second, ["a": []], at: 40) == ["bad"])
    }

    @Test func `an old receipt covers a restart of the agent, but not a new outage`() {
        var restarted = queue("ok", "ok", "bad", "bad", from: 1_000)
        #expect(send(&restarted, ["a": [receipt("bad", at: 0), receipt("ok", at: 100)]], at: 2_000) == ["bad"])
    }

    @Test func `a past state is not sent after a later one`() {
        var late = queue("rebooting", "rebooting", "ok", "ok", "bad", "bad")
        #expect(send(&late, ["a": [receipt("ok", at: 29), receipt("bad", at: 48)]], at: 100) == [] && late.pending.isEmpty)
    }

    @Test func `a state that another host has contradicted is sent only if it lasts`() {
        var lagging = queue("ok", "ok")
        #expect(send(&lagging, ["a": [receipt("bad", at: 35)]], at: 40) == [])
        #expect(send(&lagging, ["a": [receipt("bad", at: 35)]], at: 65) == ["ok"])
    }

    @Test func `a message of an isolated host is followed by the current state`() {
        var isolated = queue("unknown", "unknown")
        #expect(send(&isolated, [:], at: 55) == ["unknown"])
        for time: Int64 in [60, 70] { isolated.observeHealth(key: "ok", body: .null, at: time) }
        #expect(send(&isolated, ["a": [receipt("ok", at: 50)]], at: 100) == ["ok"])
    }
}
