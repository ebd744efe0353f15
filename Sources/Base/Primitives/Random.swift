// A seeded random generator (SplitMix64). Pure modules use no other randomness, so a seed reproduces a run. It is good enough for timeouts
// and simulations, but not for secrets.

package struct SeededRandom: RandomNumberGenerator, Sendable {
    private var state: UInt64

    package init(seed: UInt64) { state = seed }

    package mutating func next() -> UInt64 {
        state &+= 0x9E37_79B9_7F4A_7C15
        var z = state
        z = (z ^ (z >> 30)) &* 0xBF58_476D_1CE4_E5B9
        z = (z ^ (z >> 27)) &* 0x94D0_49BB_1331_11EB
        return z ^ (z >> 31)
    }

    /// Returns an independent generator for one component, so that its draws do not change the numbers that other components get.
    package mutating func fork() -> SeededRandom { SeededRandom(seed: next()) }

    /// Returns true with the probability `numerator / denominator`.
    package mutating func chance(_ numerator: Int, in denominator: Int) -> Bool {
        Int.random(in: 0..<denominator, using: &self) < numerator
    }
}
