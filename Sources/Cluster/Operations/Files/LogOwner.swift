// Finds out which member a log belongs to, from the head of its newest segment.

import CLinux
import Formats
import Glibc
import Linux

extension LogIdentity {
    /// Nil when there is no readable log.
    package init?(log directory: String) {
        for name in FileSystem.namesIfReadable(in: directory).sorted(by: >) where SegmentName(name) != nil {
            guard let owner = LogIdentity(segment: Self.head(directory + "/" + name)) else { continue }
            self = owner
            return
        }
        return nil
    }

    private static func head(_ path: String) -> [UInt8] {
        let descriptor = unsafe covey_open(path, O_RDONLY, 0)
        guard descriptor >= 0 else { return [] }
        defer { close(descriptor) }
        var bytes = [UInt8](repeating: 0, count: 4096)
        let count = unsafe Glibc.read(descriptor, &bytes, bytes.count)
        return Array(bytes.prefix(max(0, count)))
    }
}
