// Generates messages for tests that try to crash a member: valid ones built from descriptors, slightly corrupted ones, and noise. Keys,
// names and numbers come from small sets, so that requests hit state that earlier ones created.

import Primitives
import Protobuf

package struct RandomMessageGenerator {
    package var random: SeededRandom
    /// For fields with bytes or text.
    package var words: [[UInt8]]
    /// The maximum nesting depth of messages.
    package var depthMax = 5

    private static let numbers: [UInt64] = [
        0, 1, 2, 3, 5, 7, 10, 60, 127, 128, 255, 1_000, 65_536, 1 << 31, 1 << 32, 1 << 62, 1 << 63, .max, .max - 1,
    ]

    package init(seed: UInt64) {
        random = SeededRandom(seed: seed)
        words = ["", "a", "b", "k", "k1", "k2", "k3", "l", "r", "root", "u", "3.4.0", "http://127.0.0.1:1", "\0", "\0\0"].map {
            Array($0.utf8)
        }
        words += [[0xff], [0xff, 0xff], [0x63, 0xe9], Array(repeating: 0x61, count: 300)]
    }

    private mutating func pick<Element>(_ list: [Element]) -> Element { list[Int.random(in: 0..<list.count, using: &random)] }

    /// Returns a message that may be valid or not.
    package mutating func any(_ descriptor: MessageDescriptor) -> [UInt8] {
        switch Int.random(in: 0..<10, using: &random) {
        case 0: noise()
        case 1...3: corrupted(validMessage(descriptor))
        default: validMessage(descriptor)
        }
    }

    package mutating func noise() -> [UInt8] {
        (0..<Int.random(in: 0...40, using: &random)).map { _ in UInt8(truncatingIfNeeded: random.next()) }
    }

    /// Returns a valid message. Some fields are missing, and each oneof has one member.
    package mutating func validMessage(_ descriptor: MessageDescriptor, depth: Int = 0) -> [UInt8] {
        var bytes: [UInt8] = []
        let chosen = descriptor.oneofs.indices.map { oneof in pick(descriptor.fields.filter { $0.oneof == oneof }).number }
        for field in descriptor.fields {
            if let oneof = field.oneof, chosen[oneof] != field.number { continue }
            var count = field.isRepeated ? Int.random(in: 0...3, using: &random) : random.chance(2, in: 3) ? 1 : 0
            if field.label == .required || field.oneof != nil { count = 1 }
            for _ in 0..<count { append(field, depth, &bytes) }
        }
        return bytes
    }

    private mutating func append(_ field: FieldDescriptor, _ depth: Int, _ bytes: inout [UInt8]) {
        func number(_ value: UInt64) {
            bytes.appendVarint(UInt64(field.number) << 3)
            bytes.appendVarint(value)
        }
        switch field.kind {
        case .bool: number(random.next() & 1)
        case .int32, .int64, .uint32, .uint64: number(random.chance(1, in: 4) ? random.next() : pick(RandomMessageGenerator.numbers))
        case .enumeration(let values):
            number(random.chance(1, in: 20) ? random.next() : UInt64(truncatingIfNeeded: Int64(pick(values.values).number)))
        case .string, .bytes:
            let word = pick(words)
            bytes.appendWire(field.number, message: word.rawSpan)
        case .message(let inner):
            guard depth < depthMax else { return }
            let message = validMessage(inner(), depth: depth + 1)
            bytes.appendWire(field.number, message: message.rawSpan)
        }
    }

    /// Damages a message or adds to it: it may be cut, changed or doubled, or get an unknown field.
    package mutating func corrupted(_ whole: [UInt8]) -> [UInt8] {
        var bytes = whole
        for _ in 0...Int.random(in: 0...2, using: &random) {
            let at = Int.random(in: 0...bytes.count, using: &random)
            switch Int.random(in: 0..<7, using: &random) {
            case 0: bytes.removeSubrange(at...)
            case 1 where at < bytes.count: bytes[at] = UInt8(truncatingIfNeeded: random.next())
            case 2 where at < bytes.count: bytes[at] ^= 1 << UInt8.random(in: 0...7, using: &random)
            case 3: bytes += bytes[at...]
            case 4: bytes.insert(contentsOf: noise(), at: at)
            case 5:
                // A group, which only old messages have.
                let field = UInt64.random(in: 1...2_000, using: &random)
                bytes.appendVarint(field << 3 | 3)
                bytes.appendVarint(field << 3 | 4)
            default:
                bytes.appendVarint(UInt64.random(in: 1...2_000, using: &random) << 3 | pick([0, 1, 2, 5]))
                bytes += noise()
            }
        }
        return bytes
    }
}
