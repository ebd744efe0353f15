// Proposed requests whose callers wait for the result. Ids are sequential, so the table is a ring indexed by id, and a put needs no
// hashing. Requests that have timed out are removed from the front.

import Primitives

package struct PendingProposals<Waiter> {
    private struct Slot {
        var waiter: Waiter?
        var deadline: UInt64
    }

    private var ids: RequestIDGenerator
    private var slots: [Slot?] = Array(repeating: nil, count: 1024)
    /// The id of the slot at `head`; valid while `length` > 0.
    private var firstID: UInt64 = 0
    private var head = 0
    private var length = 0
    /// The number of requests that still have a waiter.
    package private(set) var count = 0

    package init(ids: RequestIDGenerator) { self.ids = ids }

    /// Registers a waiter and returns the id for its request. `deadline` uses the same clock as `expire`.
    package mutating func add(_ waiter: Waiter, deadline: UInt64) -> UInt64 {
        let id = ids.next()
        if length == 0 {
            firstID = id
            head = 0
        }
        if length == slots.count { grow() }
        slots[(head + length) & (slots.count - 1)] = Slot(waiter: waiter, deadline: deadline)
        length += 1
        count += 1
        return id
    }

    /// Returns a request ID for a proposal whose result is discarded.
    package mutating func anonymousID() -> UInt64 {
        // The id takes a slot without a waiter, so that the ring stays contiguous.
        let id = ids.next()
        guard length > 0 else { return id }
        if length == slots.count { grow() }
        slots[(head + length) & (slots.count - 1)] = nil
        length += 1
        return id
    }

    package func contains(_ id: UInt64) -> Bool { index(of: id).map { slots[$0] != nil } ?? false }

    package subscript(id: UInt64) -> Waiter? { index(of: id).flatMap { slots[$0]?.waiter } }

    /// Removes and returns the waiter for an id.
    package mutating func take(_ id: UInt64) -> Waiter? {
        guard let index = index(of: id), let waiter = slots[index]?.waiter else { return nil }
        slots[index] = nil
        count -= 1
        dropFinished()
        return waiter
    }

    /// Removes the waiters whose deadline has passed, oldest first.
    package mutating func expire(now: UInt64) -> [Waiter] {
        var expired: [Waiter] = []
        for offset in 0..<length {
            let index = (head + offset) & (slots.count - 1)
            guard let slot = slots[index] else { continue }
            // Deadlines are nearly in order, so the sweep ends at the first one that is not due.
            guard slot.deadline <= now else { break }
            if let waiter = slot.waiter { expired.append(waiter) }
            slots[index] = nil
            count -= 1
        }
        dropFinished()
        return expired
    }

    /// Removes all waiters, oldest first.
    package mutating func takeAll() -> [Waiter] {
        let all = (0..<length).compactMap { slots[(head + $0) & (slots.count - 1)]?.waiter }
        slots = Array(repeating: nil, count: 1024)
        head = 0
        length = 0
        count = 0
        return all
    }

    private func index(of id: UInt64) -> Int? {
        guard length > 0 else { return nil }
        let distance = RequestIDGenerator.distance(from: firstID, to: id)
        return distance < UInt64(length) ? (head + Int(distance)) & (slots.count - 1) : nil
    }

    private mutating func dropFinished() {
        while length > 0, slots[head] == nil {
            head = (head + 1) & (slots.count - 1)
            firstID = (firstID & 0xffff_0000_0000_0000) | ((firstID &+ 1) & 0xffff_ffff_ffff)
            length -= 1
        }
    }

    private mutating func grow() {
        var larger = [Slot?](repeating: nil, count: slots.count * 2)
        for offset in 0..<length { larger[offset] = slots[(head + offset) & (slots.count - 1)] }
        slots = larger
        head = 0
    }
}
