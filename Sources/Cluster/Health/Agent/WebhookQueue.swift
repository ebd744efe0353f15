// Decides which events this host sends to the webhook, without I/O. Every member's host queues the same events, and drops those for which
// another host has a receipt (ADR 34). Times are seconds on this host's monotonic clock.

import JSON

struct WebhookQueue: Sendable {
    enum Kind: String, Sendable { case health, operation }

    struct Event: Sendable, Equatable {
        var kind: Kind
        /// The same on all hosts that observe the event.
        var key: String
        var observed: Int64
        var body: JSONValue
        /// The first health that this agent has seen, which other hosts may have reported long ago.
        var isInitial = false
    }

    /// Some host has delivered the event.
    struct Receipt: Sendable, Equatable {
        var kind: Kind
        var key: String
        var observed: Int64
        var delivered: Int64
    }

    /// Hosts see a change within this time of each other: one poll for its own host, one for the others, and their timeouts.
    static let skew: Int64 = 30
    static let capacity = 64

    private(set) var pending: [Event] = []
    private(set) var receipts: [Receipt] = []
    private var reportedHealth: String?
    private var previousHealth: String?
    private var changedPolls = 0
    private var lastHealthDelivery = Int64.min

    /// Called once per poll. A state must last two polls, which hides elections and restarts, unless it keeps changing.
    mutating func observeHealth(key: String, body: JSONValue, at now: Int64) {
        defer { previousHealth = key }
        changedPolls = key == reportedHealth ? 0 : changedPolls + 1
        guard key != reportedHealth, key == previousHealth || changedPolls >= 6 else { return }
        add(Event(kind: .health, key: key, observed: now, body: body, isInitial: reportedHealth == nil))
        (reportedHealth, changedPolls) = (key, 0)
    }

    mutating func observeOperation(id: String, state: String, body: JSONValue, at now: Int64) {
        // The start must not arrive after another host has reported the end.
        pending.removeAll { $0.kind == .operation && $0.key.hasPrefix(id + " ") }
        add(Event(kind: .operation, key: "\(id) \(state)", observed: now, body: body))
    }

    private mutating func add(_ event: Event) { pending = (pending + [event]).suffix(Self.capacity) }

    /// The event that `host` should send now. `peers` has the receipts of the other hosts that respond and have a webhook.
    mutating func next(on host: String, peers: [String: [Receipt]], at now: Int64) -> Event? {
        let known = peers.values.flatMap { $0 }
        let newest = known.filter { $0.kind == .health }.map(\.observed).max() ?? .min
        while let event = pending.first {
            if let receipt = receipt(for: event, in: known) {
                settle(receipt)
            } else if event.kind == .health, event.observed < newest, pending.dropFirst().contains(where: { $0.kind == .health }) {
                // The receiver already has a later state, and would take this one for the present.
                pending.removeFirst()
            } else {
                // A state that another host has contradicted since is sent only if it lasts.
                let isContradicted = event.kind == .health && event.observed < newest && now < newest + Self.skew
                let delay = Self.skew * Int64(peers.keys.count { $0 < host })
                return now - event.observed >= delay && !isContradicted ? event : nil
            }
        }
        return nil
    }

    private func receipt(for event: Event, in known: [Receipt]) -> Receipt? {
        let same = known.filter { $0.kind == event.kind }
        guard event.kind == .health else { return same.first { $0.key == event.key } }
        if event.isInitial, let last = same.max(by: { $0.delivered < $1.delivered }), last.key == event.key { return last }
        // If this host has sent an older state since, the receiver needs the newer one again.
        return same.first { $0.key == event.key && abs($0.observed - event.observed) <= Self.skew && $0.delivered >= lastHealthDelivery }
    }

    /// `event` is the last result of `next`.
    mutating func delivered(_ event: Event, at now: Int64) {
        if event.kind == .health { lastHealthDelivery = now }
        settle(Receipt(kind: event.kind, key: event.key, observed: event.observed, delivered: now))
    }

    private mutating func settle(_ receipt: Receipt) {
        pending.removeFirst()
        receipts = (receipts + [receipt]).suffix(Self.capacity)
    }
}

/// Hosts exchange ages instead of times, so their clocks need not agree.
extension WebhookQueue.Receipt {
    init?(_ json: JSONValue, at now: Int64) {
        guard let kind = json["kind"]?.string.flatMap(WebhookQueue.Kind.init), let key = json["key"]?.string,
            let observed = json["observedAgo"]?.int64.flatMap({ UInt32(exactly: $0) }),
            let delivered = json["deliveredAgo"]?.int64.flatMap({ UInt32(exactly: $0) })
        else { return nil }
        self.init(kind: kind, key: key, observed: now - Int64(observed), delivered: now - Int64(delivered))
    }

    func json(at now: Int64) -> JSONValue {
        .object([
            .init("kind", .string(kind.rawValue)), .init("key", .string(key)), .init("observedAgo", .number(now - observed)),
            .init("deliveredAgo", .number(now - delivered)),
        ])
    }
}
