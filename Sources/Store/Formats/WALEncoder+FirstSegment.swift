// Writes the first segment of a new log in one go, at a member's first start or after a restore.

import Primitives

extension WALEncoder {
    /// Encodes the identity and the empty snapshot record, followed by the entries, the hard state, and a record for the snapshot that
    /// covers them.
    package static func firstSegment(
        _ identity: LogIdentity, _ entries: [LogEntry] = [], _ state: LogState? = nil, snapshot: LogSnapshot? = nil
    ) -> Bytes {
        var encoder = WALEncoder()
        var segment: Bytes = []
        appendChecksum(0, to: &segment)
        encoder.append(identity, to: &segment)
        encoder.append(LogSnapshot(), to: &segment)
        for entry in entries { encoder.append(entry, to: &segment) }
        if let state { encoder.append(state, to: &segment) }
        if let snapshot { encoder.append(snapshot, to: &segment) }
        return segment
    }
}
