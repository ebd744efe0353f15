// Scales open-ended tests, such as random operations or damage to every byte. CI runs them in full (THOROUGH=true); `make check` runs a
// different sample each time. A failing test reports its value or seed.

import Primitives

package enum TestScale {
    package static let isThorough = ExternalTools.environment("THOROUGH") == "true"

    package static func count(_ all: Int, quickly few: Int) -> Int { isThorough ? all : few }

    /// All of `values`, or in a quick run every `step`-th one from a random offset.
    package static func some(_ values: Range<Int>, quicklyEvery step: Int) -> [Int] {
        isThorough ? Array(values) : Array(stride(from: values.lowerBound + Int.random(in: 0..<step), to: values.upperBound, by: step))
    }

    package static func seeds(_ all: Range<UInt64>, quicklyEvery step: Int) -> [UInt64] {
        some(Int(all.lowerBound)..<Int(all.upperBound), quicklyEvery: step).map(UInt64.init)
    }
}
