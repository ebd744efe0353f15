// Shares the free space of the staging directory between a backup and the replay of the previous one. If each only checked the free space
// at its start, together they could fill the disk, which may also hold the member's data.

import Linux

package final class StagingSpace: Sendable {
    /// Ends with its last reference, which must outlive the files that it covers.
    package final class Reservation: Sendable {
        private let space: StagingSpace

        fileprivate init(_ space: StagingSpace) { self.space = space }

        /// Nothing more will be written, so the free space accounts for all of it.
        package func finishWriting() { space.reserved.withLock { $0[ObjectIdentifier(self)] = 0 } }

        deinit {
            let id = ObjectIdentifier(self)
            space.reserved.withLock { $0[id] = nil }
        }
    }

    private let reserved = Mutex<[ObjectIdentifier: Int64]>([:])
    private let availableBytes: @Sendable () -> Int64

    package init(availableBytes: @escaping @Sendable () -> Int64) { self.availableBytes = availableBytes }

    /// Waits until there is room beside the other reservations, or until they have ended; the caller then checks the free space itself.
    /// Returns nil after the timeout.
    package func reserve(_ bytes: Int64, timeout: Duration = .seconds(1800)) async -> Reservation? {
        let (reservation, end) = (Reservation(self), ContinuousClock.now + timeout)
        while true {
            let isReserved = reserved.withLock { reserved in
                guard reserved.isEmpty || reserved.values.reduce(bytes, +) <= availableBytes() else { return false }
                reserved[ObjectIdentifier(reservation)] = bytes
                return true
            }
            if isReserved { return reservation }
            guard ContinuousClock.now < end else { return nil }
            do { try await Task.sleep(for: .milliseconds(200)) } catch { return nil }
        }
    }
}
