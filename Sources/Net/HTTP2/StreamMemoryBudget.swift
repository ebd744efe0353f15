// The memory budget for the streams of all sessions on a loop. Opening a stream costs a client about twenty bytes and the server a
// kilobyte, or more with a large head. Legitimate clients may open thousands of streams, so memory is limited rather than their number:
//
//   - per session: 128 MiB, enough for a hundred thousand streams with ordinary headers
//   - in total: 1 GiB; beyond that, each session is still guaranteed 1 MiB, enough for a busy client
//
// The limit is checked once for every sixteen streams.

import Primitives

package final class StreamMemoryBudget {
    package static let perSessionMax = 128 << 10
    package static let guaranteedKilobytes = 1 << 10
    package let kilobytesMax: Int
    package private(set) var kilobytes = 0

    package init(kilobytesMax: Int = 1 << 20) { self.kilobytesMax = kilobytesMax }

    /// Reserves `count` kilobytes. `held`: the kilobytes that the session has already reserved.
    func reserve(_ count: Int, held: Int) -> Bool {
        guard held + count <= StreamMemoryBudget.perSessionMax else { return false }
        guard kilobytes + count <= kilobytesMax || held + count <= StreamMemoryBudget.guaranteedKilobytes else { return false }
        kilobytes += count
        return true
    }

    func release(_ count: Int) {
        invariant(count <= kilobytes, "more stream memory is released than reserved")
        kilobytes -= count
    }
}
