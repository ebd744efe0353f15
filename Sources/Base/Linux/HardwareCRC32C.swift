// Enables the CPU's CRC-32C instruction, which is five times as fast as the table. `CRC32C` is in a pure module and cannot detect CPU
// features itself.

import CLinux
import Primitives

package enum HardwareCRC32C {
    /// Call this at the start of `main`, before any other thread exists.
    package static func enable() { unsafe CRC32C.instruction = covey_crc32c_instruction() }
}
