// Quotas on the stored size of the current versions of all keys with a prefix.
//
// The rules are ordinary keys, `covey.io/quotas/PREFIX` with the limit as value, so they are replicated, backed up and restored with the
// data, also by etcd members. Quotas are enforced before a request is proposed, never when an entry is applied: all members must apply an
// entry identically, and etcd has no prefix quotas (ADR 20). History is not counted, so quotas do not isolate tenants.
//
//     quotas.update(after changes)  ->  the current usage of each prefix
//     quotas.refusal(growth)        ->  the first quota that a request would exceed

import Primitives
import Protobuf

package final class PrefixQuotas {
    package static let rulePrefix = Bytes("covey.io/quotas/".utf8)
    /// Rules beyond this number are not enforced, because each change of a key is compared with all rules.
    package static let countMax = 256

    package struct Quota: Equatable, Sendable {
        package var prefix: Bytes
        package var limit: Int
        package var used = 0
        /// Bytes reserved by requests in flight.
        package var reserved = 0
    }

    package private(set) var quotas: [Quota] = []
    /// Prefixes whose rules are not enforced, because the limit is not a number or there are too many rules.
    package private(set) var ignored: [Bytes] = []

    /// The revision of the last transaction that `update` has finished, and the progress with the next one.
    private var countedRevision: Int64 = 0
    private var progress = UpdateProgress()
    private var haveRulesChanged = false

    private struct UpdateProgress {
        var nextChange = 0
        /// The size of each key after its previous change in this transaction. It is the baseline if a key is changed twice.
        var sizes: [Bytes: Int] = [:]
        var changesRule = false
        var measurement: QuotaMeasurement?
    }

    package init() {}

    package var isEmpty: Bool { quotas.isEmpty }

    // MARK: Usage

    /// Reads the rules and computes the usage of each prefix. Call this when a store is opened or replaced.
    package func reload(_ kv: KeyValueStore) {
        var (measurement, budget) = (QuotaMeasurement(kv, known: []), KeyBudget(.max))
        _ = measurement.step(kv, budget: &budget)
        enforce(measurement.quotas, ignored: measurement.ignored)
    }

    /// Takes over the rules and usage that `fresh` has loaded, possibly on another thread. Reservations are kept.
    package func adopt(_ fresh: PrefixQuotas) { enforce(fresh.quotas, ignored: fresh.ignored) }

    private func enforce(_ measured: [Quota], ignored: [Bytes]) {
        var rules = measured
        for place in rules.indices { rules[place].reserved = quotas.first { $0.prefix == rules[place].prefix }?.reserved ?? 0 }
        (quotas, self.ignored, progress, countedRevision) = (rules, ignored, UpdateProgress(), 0)
    }

    /// For a transaction with more changes than this, measuring each prefix again is cheaper than accounting for each change.
    private static let changesMax = 10_000

    /// Accounts for `kv.changes`, visiting about `budget` keys. Call this for each transaction that has changed something, until it returns
    /// true; further calls do nothing. The previous rules apply until then.
    @discardableResult
    package func update(_ kv: KeyValueStore, budget: Int) -> Bool {
        guard !quotas.isEmpty || kv.changesCoveyKeys, let revision = kv.changes.first?.revision.main, revision != countedRevision
        else { return true }
        var budget = KeyBudget(budget)
        let measuresAll = kv.changes.count > Self.changesMax
        while !measuresAll || kv.changesCoveyKeys, progress.nextChange < kv.changes.count {
            if budget.isSpent { return false }
            let change = kv.changes[progress.nextChange]
            kv.withChange(change) { key, stored in
                if kv.changesCoveyKeys, Self.isRule(key) { progress.changesRule = true }
                if !measuresAll { count(key, size: change.isDelete ? 0 : stored.byteCount, at: revision, kv) }
            }
            progress.nextChange += 1
            budget.spend(1, kv.diskStalls)
        }
        if measuresAll || progress.changesRule {
            var measurement = progress.measurement.take() ?? QuotaMeasurement(kv, known: measuresAll ? [] : quotas)
            guard measurement.step(kv, budget: &budget) else {
                progress.measurement = measurement
                return false
            }
            if progress.changesRule { haveRulesChanged = true }
            enforce(measurement.quotas, ignored: measurement.ignored)
        }
        (progress, countedRevision) = (UpdateProgress(), revision)
        return true
    }

    /// Whether `update` has changed the rules since the previous call.
    package func takeRulesChanged() -> Bool {
        defer { haveRulesChanged = false }
        return haveRulesChanged
    }

    private func count(_ key: RawSpan, size: Int, at revision: Int64, _ kv: KeyValueStore) {
        guard quotas.contains(where: { Self.isBelow(key, $0.prefix) }) else { return }
        let earlier = kv.changes.count > 1 ? progress.sizes.updateValue(size, forKey: Bytes(key)) : nil
        let growth = size - (earlier ?? kv.records.bytesStored(kv.index.version(of: key, at: revision - 1)))
        for place in quotas.indices where Self.isBelow(key, quotas[place].prefix) { quotas[place].used += growth }
    }

    package static func isRule(_ key: RawSpan) -> Bool { isBelow(key, rulePrefix) }

    /// A quick test of whether an encoded put may write a quota rule. It runs for every put, so it checks only one byte of the key,
    /// if the key is the first field. A rule that it misses still takes effect, but its usage is measured in one step.
    package static func mayBeRule(put: RawSpan) -> Bool {
        put.byteCount > 18 && (put[byte: 0] != 0x0a || put[byte: put[byte: 1] < 0x80 ? 7 : 8] == UInt8(ascii: "."))
    }

    /// If this put writes a quota rule, the number of keys under the rule's prefix, which applying it must measure; otherwise 0.
    package static func keysCounted(for put: RawSpan, _ kv: KeyValueStore) -> Int {
        guard mayBeRule(put: put), let request = try? PutRequestView(decoding: put), isRule(request.key) else { return 0 }
        let prefix = Bytes(request.key.extracting(rulePrefix.count..<request.key.byteCount))
        let end = rangeEnd(ofPrefix: prefix)
        return kv.count(from: prefix.rawSpan, to: end.rawSpan)
    }

    static func isBelow(_ key: RawSpan, _ prefix: Bytes) -> Bool {
        key.byteCount >= prefix.count && key.extracting(first: prefix.count).elementsEqual(prefix.rawSpan)
    }

    // MARK: Admission

    /// The bytes that a request would add under each prefix that has a quota.
    package struct UsageIncrease: Equatable, Sendable {
        fileprivate(set) var byPrefix: [(prefix: Bytes, bytes: Int)] = []
        package var isEmpty: Bool { byPrefix.isEmpty }

        package static func == (a: UsageIncrease, b: UsageIncrease) -> Bool {
            a.byPrefix.elementsEqual(b.byPrefix) { $0.prefix == $1.prefix && $0.bytes == $1.bytes }
        }
    }

    package func growth(ofPut request: borrowing PutRequestView, _ kv: KeyValueStore) -> UsageIncrease {
        var sums = [Int](repeating: 0, count: quotas.count)
        add(request, kv, &sums)
        return growth(sums)
    }

    /// An upper bound on the bytes that a validated transaction adds under each prefix: the larger of its two branches.
    ///
    /// Deletions and shrinking puts are not subtracted. Their space is free only once they are applied; before that, several operations or
    /// concurrent requests could all claim the same bytes.
    package func growth(ofTxn request: RawSpan, _ kv: KeyValueStore) -> UsageIncrease {
        var sums = [Int](repeating: 0, count: quotas.count)
        add(request, kv, &sums)
        return growth(sums)
    }

    private func growth(_ sums: [Int]) -> UsageIncrease {
        UsageIncrease(byPrefix: zip(quotas, sums).filter { $1 > 0 }.map { ($0.prefix, $1) })
    }

    private func add(_ request: borrowing PutRequestView, _ kv: KeyValueStore, _ sums: inout [Int]) {
        // Writes to quota rules are exempt, so that an exhausted quota can be raised. A put with ignore_value adds nothing.
        if Self.isRule(request.key) || request.ignoreValue { return }
        var growth: Int?
        for place in quotas.indices where Self.isBelow(request.key, quotas[place].prefix) {
            let bytes =
                growth ?? max(0, Self.bytesStored(request) - kv.records.bytesStored(kv.index.version(of: request.key, at: kv.newest)))
            growth = bytes
            sums[place] += bytes
        }
    }

    /// The stored size that the pair will have, with estimated lengths for its revisions and version.
    private static func bytesStored(_ request: borrowing PutRequestView) -> Int {
        StoredKeyValue.count(
            key: request.key.byteCount, value: request.value.byteCount, create: 1 << 20, mod: 1 << 20, version: 1, lease: request.lease)
    }

    /// Adds a transaction's growth to `sums`. Decoding and recursion are safe, because `TxnValidator.check` has validated the request.
    private func add(_ txn: RawSpan, _ kv: KeyValueStore, _ sums: inout [Int]) {
        let request = ValidatedTxnDecoder.txn(txn)
        var branches = [sums, sums]
        add(request.success, kv, &branches[0])
        add(request.failure, kv, &branches[1])
        for place in sums.indices { sums[place] = max(branches[0][place], branches[1][place]) }
    }

    private func add(_ operations: borrowing RepeatedPayloads, _ kv: KeyValueStore, _ sums: inout [Int]) {
        var all = operations.makeIterator()
        while let bytes = all.next() {
            let operation = ValidatedTxnDecoder.operation(bytes)
            switch operation.requestField {
            case 2: add(ValidatedTxnDecoder.put(operation.requestPut), kv, &sums)
            case 4: add(operation.requestTxn, kv, &sums)
            default: break
            }
        }
    }

    /// The first quota that the growth would exceed; nil if it fits.
    package func exceededQuota(_ growth: UsageIncrease) -> Quota? {
        for (prefix, bytes) in growth.byPrefix {
            guard let quota = quotas.first(where: { $0.prefix == prefix }) else { continue }
            if quota.used + quota.reserved + bytes > quota.limit { return quota }
        }
        return nil
    }

    /// Reserves space for a request in flight, until `release`.
    package func reserve(_ growth: UsageIncrease) { change(growth, by: 1) }
    package func release(_ growth: UsageIncrease) { change(growth, by: -1) }

    private func change(_ growth: UsageIncrease, by sign: Int) {
        for (prefix, bytes) in growth.byPrefix {
            guard let place = quotas.firstIndex(where: { $0.prefix == prefix }) else { continue }
            quotas[place].reserved = max(0, quotas[place].reserved + sign * bytes)
        }
    }
}
