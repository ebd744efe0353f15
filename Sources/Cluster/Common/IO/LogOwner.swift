// Finds out which member a log belongs to, from the head of its newest segment.

import Formats
import Glibc
import Linux

extension WALMemberIdentity {
    /// Nil when there is no valid log.
    package init?(log directory: String, on disk: any Disk) throws(SystemError) {
        for name in try disk.namesIfExists(in: directory).reversed() where WALSegmentName(name) != nil {
            // A running server may have purged the segment meanwhile.
            let head = try FileSystem.ifExists { () throws(SystemError) in
                try disk.read(directory + "/" + name, range: 0..<4096)
            }
            guard let head, let owner = WALMemberIdentity(segment: head) else { continue }
            self = owner
            return
        }
        return nil
    }
}
