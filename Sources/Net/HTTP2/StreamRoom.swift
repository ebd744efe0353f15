// Limits the memory of the streams of all sessions of a loop. Opening a stream costs a client some twenty bytes and us a kilobyte,
// or more with a large head. Honest clients may open thousands of streams, so the limit is on memory, not on their number:
//
//   - one session: 128 MiB, which are a hundred thousand streams with ordinary heads
//   - all together: 1 GiB; when that is in use, a session still gets as much as a busy client needs
//
// The limit is checked once for every sixteen streams.

package final class StreamRoom {
    package static let perSessionMax = 128 << 10
    package static let alwaysGiven = 1 << 10
    package let kilobytesMax: Int
    package private(set) var kilobytes = 0

    package init(kilobytesMax: Int = 1 << 20) { self.kilobytesMax = kilobytesMax }

    /// `held`: how much the session already had before this request.
    func take(_ count: Int, held: Int) -> Bool {
        guard held + count <= StreamRoom.perSessionMax else { return false }
        guard kilobytes + count <= kilobytesMax || held + count <= StreamRoom.alwaysGiven else { return false }
        kilobytes += count
        return true
    }

    /// For a session that comes from another loop with what it has.
    func adopt(_ count: Int) { kilobytes += count }

    func give(_ count: Int) { kilobytes -= count }
}
