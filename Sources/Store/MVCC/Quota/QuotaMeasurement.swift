// Reads the quota rules of a store, and measures the usage of their prefixes in steps. The keys must not change between two steps.

import Primitives

struct QuotaMeasurement {
    private(set) var quotas: [PrefixQuotas.Quota] = []
    private(set) var ignored: [Bytes] = []
    /// The quotas still to be measured, each with the key at which its scan resumes.
    private var unmeasured: [(place: Int, from: Bytes)] = []

    /// The usage of the prefixes in `known` is not measured again.
    init(_ kv: KeyValueStore, known: [PrefixQuotas.Quota]) {
        let (index, rules) = (kv.index, PrefixQuotas.rulePrefix)
        var scan = index.scan(from: rules.rawSpan, to: RawSpan(), isOpen: true)
        while case let ref = index.nextAlive(&scan), ref != 0, PrefixQuotas.isRule(index.key(ref)) {
            let prefix = Bytes(index.key(ref).extracting(droppingFirst: rules.count))
            var limit: Int?
            if quotas.count < PrefixQuotas.countMax { kv.records.withValue(index.entries.latest(ref).revision) { limit = Self.limit($0) } }
            guard let limit else {
                ignored.append(prefix)
                continue
            }
            let used = known.first { $0.prefix == prefix }?.used
            if used == nil { unmeasured.append((quotas.count, prefix)) }
            quotas.append(PrefixQuotas.Quota(prefix: prefix, limit: limit, used: used ?? 0))
        }
    }

    /// Parses a quota's limit: a decimal number of bytes, as `covey ctl quota set` writes it.
    private static func limit(_ value: RawSpan) -> Int? {
        guard value.byteCount <= 18 else { return nil }
        return Int(String(decoding: Bytes(value), as: UTF8.self)).flatMap { $0 >= 0 ? $0 : nil }
    }

    /// Returns true when all prefixes are measured.
    mutating func step(_ kv: KeyValueStore, budget: inout KeyBudget) -> Bool {
        let index = kv.index
        while let (place, from) = unmeasured.popLast() {
            let prefix = quotas[place].prefix
            var scan = index.scan(from: from.rawSpan, to: RawSpan(), isOpen: true)
            while case let ref = index.nextAlive(&scan), ref != 0, PrefixQuotas.isBelow(index.key(ref), prefix) {
                if budget.isSpent {
                    unmeasured.append((place, Bytes(index.key(ref))))
                    return false
                }
                quotas[place].used += kv.records.bytesStored(index.entries.latest(ref))
                budget.spend(1, kv.diskStalls)
            }
        }
        return true
    }
}
