import Primitives
import Testing

@testable import StateMachine

@Suite struct LinearHashTableTests {
    @Test func `the table behaves like a dictionary, and its parts stay small`() {
        var random = SeededRandom(seed: 1)
        var (table, model) = (LinearHashTable<Bytes, Int>(), [Bytes: Int]())
        for step in 0..<12_000 {
            let key = Bytes("\(Int.random(in: 0..<8_000, using: &random))".utf8)
            #expect(table[key] == model[key])
            if random.chance(1, in: 5) {
                #expect(table.remove(key) == model.removeValue(forKey: key))
            } else {
                #expect(table.set(key, step) == model.updateValue(step, forKey: key))
            }
        }
        #expect(table.count == model.count && Dictionary(uniqueKeysWithValues: table.entries.map { ($0.key, $0.value) }) == model)
        #expect(table.parts.count > 16 && table.parts.allSatisfy { $0.count < 3 * LinearHashTable<Bytes, Int>.keysInPart })
        for key in model.keys { table.remove(key) }
        #expect(table.isEmpty && table.parts.isEmpty && table[[1]] == nil)
    }
}
