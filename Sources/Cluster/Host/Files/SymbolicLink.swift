// Reads symbolic links.

import Glibc

package enum SymbolicLink {
    /// Empty when the path is not a link, or may not be read.
    package static func target(of link: String) -> String {
        var buffer = [CChar](repeating: 0, count: 4096)
        let count = unsafe readlink(link, &buffer, buffer.count)
        guard count > 0 else { return "" }
        return String(decoding: buffer[..<count].map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }
}
