import Linux
import Testing

@testable import Primitives

@Suite struct ChecksumInstructionTests {
    /// Each implementation must continue from the other's values, because a log may move to another machine.
    @Test func `hardware and table-based CRC32C agree`() {
        HardwareCRC32C.enable()
        #expect(CRC32C.of(Array("123456789".utf8)) == 0xE306_9283)
        var random = SystemRandomNumberGenerator()
        var (one, other) = (CRC32C(), CRC32C())
        for count in Array(0...40) + [1_000, 65_537] {
            let bytes = (0..<count).map { _ in UInt8.random(in: 0...255, using: &random) }
            one.update(bytes)
            other.updateByTable(bytes.rawSpan)
            #expect(one.value == other.value, "after \(count) bytes")
        }
    }
}
