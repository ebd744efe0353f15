// Most processors can make the checksums of the log themselves, five times as fast as with a table. What is in Core does not know the
// machine, so it is told here.

import CLinux
import Primitives

package enum ChecksumInstruction {
    /// For a program's first lines: before there is a second thread.
    package static func use() { unsafe CRC32C.instruction = covey_crc32c_instruction() }
}
