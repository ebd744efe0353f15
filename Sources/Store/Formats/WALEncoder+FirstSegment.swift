// Writes the first segment of a new log in one go, at a member's first start or after a restore.

import Primitives

extension WALEncoder {
    /// Encodes a first segment: the member and cluster IDs, the empty snapshot record, then the given entries, hard state and snapshot
    /// record.
    package static func firstSegment(
        _ identity: WALMemberIdentity, _ entries: [WALEntry] = [], _ state: WALHardState? = nil, snapshot: WALSnapshotRecord? = nil
    ) -> Bytes {
        var encoder = WALEncoder()
        var segment: Bytes = []
        appendChecksum(0, to: &segment)
        encoder.append(identity, to: &segment)
        encoder.append(WALSnapshotRecord(), to: &segment)
        for entry in entries { encoder.append(entry, to: &segment) }
        if let state { encoder.append(state, to: &segment) }
        if let snapshot { encoder.append(snapshot, to: &segment) }
        return segment
    }
}
