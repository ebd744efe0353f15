import struct Synchronization.Atomic

/// A flag that several tasks share.
package final class AtomicFlag: Sendable {
    private let state = Atomic<Bool>(false)

    package init() {}

    package var isSet: Bool { state.load(ordering: .sequentiallyConsistent) }
    package func set(_ value: Bool = true) { state.store(value, ordering: .sequentiallyConsistent) }
}
