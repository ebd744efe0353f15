// Some tests could go on for ever: random operations, damage to every byte. CI does all of them (THOROUGH=true). Who waits for
// `make check` gets a part, and another part each time. A test that fails names the value or the seed it failed with.

import Primitives

package enum Effort {
    package static let isThorough = RealTools.environment("THOROUGH") == "true"

    package static func count(_ all: Int, quickly few: Int) -> Int { isThorough ? all : few }

    /// All of `values`, or every so-many-th of them, beginning at random.
    package static func some(_ values: Range<Int>, quicklyEvery step: Int) -> [Int] {
        isThorough ? Array(values) : Array(stride(from: values.lowerBound + Int.random(in: 0..<step), to: values.upperBound, by: step))
    }

    package static func seeds(_ all: Range<UInt64>, quicklyEvery step: Int) -> [UInt64] {
        some(Int(all.lowerBound)..<Int(all.upperBound), quicklyEvery: step).map(UInt64.init)
    }
}
