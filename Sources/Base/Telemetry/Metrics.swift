// Prometheus metric types. Instrumented code keeps a reference to its counter, so an increment is one relaxed atomic addition without a
// lock or a lookup. Callers also cache the children of labelled families.

import Linux
import Primitives

import struct Synchronization.Atomic

/// A number that only grows.
package final class Counter: Sendable {
    private let count = Atomic<UInt64>(0)

    package init() {}

    @inline(__always) package func increment(by amount: Int = 1) {
        count.wrappingAdd(UInt64(truncatingIfNeeded: amount), ordering: .relaxed)
    }

    package var value: UInt64 { count.load(ordering: .relaxed) }
}

/// A number that goes up and down.
package final class Gauge: Sendable {
    private let bits = Atomic<UInt64>(0)

    package init() {}

    package var value: Double { Double(bitPattern: bits.load(ordering: .relaxed)) }

    @inline(__always) package func set(_ value: Double) { bits.store(value.bitPattern, ordering: .relaxed) }
    @inline(__always) package func set(_ value: some BinaryInteger) { set(Double(value)) }
    package func set(_ value: Bool) { set(value ? 1.0 : 0.0) }

    package func add(_ amount: Double) { bits.addDouble(amount) }
    package func add(_ amount: Int) { add(Double(amount)) }
}

extension Atomic where Value == UInt64 {
    /// Adds to a floating-point number that is stored as its bits.
    borrowing func addDouble(_ amount: Double) {
        var seen = load(ordering: .relaxed)
        while true {
            let wanted = (Double(bitPattern: seen) + amount).bitPattern
            let (exchanged, original) = weakCompareExchange(expected: seen, desired: wanted, ordering: .relaxed)
            if exchanged { return }
            seen = original
        }
    }
}

/// Counts how many observations fall into each bucket.
@safe package final class Histogram: Sendable {
    /// The upper bounds in ascending order. An additional last bucket has no bound.
    package let bounds: [Double]
    /// One counter for each bucket. Sharing the pointer is safe, because it is allocated once and freed together with this object.
    private nonisolated(unsafe) let buckets: UnsafeMutablePointer<Atomic<UInt64>>
    private let sum = Atomic<UInt64>(0)

    package init(_ bounds: [Double]) {
        self.bounds = bounds
        unsafe buckets = .allocate(capacity: bounds.count + 1)
        for i in 0...bounds.count { unsafe (buckets + i).initialize(to: Atomic(0)) }
    }

    deinit {
        unsafe buckets.deinitialize(count: bounds.count + 1)
        unsafe buckets.deallocate()
    }

    /// Records a value. `weight`: the number of observations that it represents.
    package func observe(_ value: Double, weight: Int = 1) {
        var i = 0
        while i < bounds.count && value > bounds[i] { i += 1 }
        unsafe buckets[i].wrappingAdd(UInt64(weight), ordering: .relaxed)
        sum.addDouble(value * Double(weight))
    }

    /// Replaces the bucket counts. `counts` is not cumulative: it has one count for each bound, and one for the overflow bucket.
    package func set(_ counts: [UInt64], sum: Double) {
        invariant(counts.count == bounds.count + 1, "\(counts.count) counts for \(bounds.count) bounds")
        for i in counts.indices { unsafe buckets[i].store(counts[i], ordering: .relaxed) }
        self.sum.store(sum.bitPattern, ordering: .relaxed)
    }

    /// Records a duration, converted to seconds.
    package func observe(nanoseconds: UInt64) { observe(Double(nanoseconds) / 1e9) }

    /// The cumulative count for each bound, with the total last, and the sum of all values.
    package var snapshot: (counts: [UInt64], sum: Double) {
        var total: UInt64 = 0
        var counts: [UInt64] = []
        for i in 0...bounds.count {
            total += unsafe buckets[i].load(ordering: .relaxed)
            counts.append(total)
        }
        return (counts, Double(bitPattern: sum.load(ordering: .relaxed)))
    }

    /// Returns `count` exponential bucket bounds: `start`, `start * factor`, and so on.
    package static func exponential(_ start: Double, _ factor: Double, _ count: Int) -> [Double] {
        var bounds: [Double] = []
        var bound = start
        for _ in 0..<count {
            bounds.append(bound)
            bound *= factor
        }
        return bounds
    }
}

/// A metric family with labels. It has one child for each combination of label values, created on first use.
package final class LabelledMetric<Child: Sendable>: Sendable {
    /// The names of the labels, in the order in which `callAsFunction` takes their values.
    package let labels: [String]
    /// The maximum number of label combinations, so that clients cannot exhaust memory. Further ones are all counted as "other".
    package static var childrenMax: Int { 10_000 }

    private struct State: Sendable {
        var children: [[String]: Child] = [:]
        /// The child metrics in output order, each with its cached `name{labels}` line prefixes. Nil after a child was added or removed.
        var lines: [(child: Child, heads: [Bytes])]?
    }

    private let state = Mutex(State())
    private let make: @Sendable () -> Child

    package init(_ labels: [String], make: @escaping @Sendable () -> Child) {
        self.labels = labels
        self.make = make
    }

    package func callAsFunction(_ values: String...) -> Child { child(values) }

    package func child(_ values: [String]) -> Child {
        invariant(values.count == labels.count, "labels \(labels) got \(values.count) values")
        return state.withLock { state in
            if let known = state.children[values] { return known }
            let key = state.children.count < Self.childrenMax ? values : labels.map { _ in "other" }
            if let known = state.children[key] { return known }
            let fresh = make()
            state.children[key] = fresh
            state.lines = nil
            return fresh
        }
    }

    /// Removes the child metrics whose label values match, for example those of a removed member.
    package func remove(where matches: ([String]) -> Bool) {
        state.withLock { state in
            state.children = state.children.filter { !matches($0.key) }
            state.lines = nil
        }
    }

    /// The children sorted by label values. `heads` builds a child's line prefixes. They are cached until a child is added or removed,
    /// because two thousand lines are scraped every few seconds on a thread that also serves clients.
    func lines(_ heads: ([String], Child) -> [Bytes]) -> [(child: Child, heads: [Bytes])] {
        state.withLock { state in
            if let lines = state.lines { return lines }
            let lines = state.children.sorted { $0.key.lexicographicallyPrecedes($1.key) }
                .map { (child: $0.value, heads: heads($0.key, $0.value)) }
            state.lines = lines
            return lines
        }
    }
}
