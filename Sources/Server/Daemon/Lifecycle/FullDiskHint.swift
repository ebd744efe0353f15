// The store reports a write that a full disk cut short as "Input/output error". This adds the real cause to the message.

import Glibc
import Linux

enum FullDiskHint {
    private static let belowBytes: UInt64 = 4 << 20
    /// The error texts that a full disk can cause. Other errors get no hint, even if the disk is full.
    private static let symptoms = [ENOSPC, EDQUOT, EIO].map { unsafe String(cString: strerror($0)).lowercased() }

    /// Prefixes `reason` with an explanation and a remedy if the data or WAL disk is full.
    static func explain(_ reason: String, _ configuration: ServerConfiguration) -> String {
        guard symptoms.contains(where: { reason.lowercased().contains($0) }) else { return reason }
        for place in [configuration.dataDirectory, configuration.walDirectory] where !place.isEmpty {
            guard let free = DiskSpace.freeBytes(place), free < belowBytes else { continue }
            return "the disk of \(place) is full, \(free / 1024) KiB are free: free some space there, and the member can start. \(reason)"
        }
        return reason
    }
}
