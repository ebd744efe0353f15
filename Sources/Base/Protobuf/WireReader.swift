// Reads protobuf fields from untrusted bytes. Every length is checked against the bytes that are left, numbers against 64 bits, and
// nesting against `depthMax`. Generated code asks for the next field and passes the variable for its value:
//
//     while let field = try reader.nextField() {
//         switch field {
//         case 1: try reader.read(&key)
//         default: try reader.skip()
//         }
//     }
//
// The readers are not inlined, because a hundred messages share them; inlining them cost minutes of compile time.

import Primitives

package struct WireReader: ~Escapable {
    /// Nested transactions are the deepest valid input. Each nesting level takes two messages, in both the request and the response.
    package static let depthMax = 2 * nestedTxnMax + 8

    /// The maximum nesting depth of transactions, regardless of other limits. Deeper ones are rejected before decoding, to prevent a stack
    /// overflow. With the default `--max-txn-ops`, etcd accepts no deeper nesting either.
    package static let nestedTxnMax = 128

    private let bytes: RawSpan
    package private(set) var position = 0
    private var end: Int
    private var depth = 0
    /// The field that `nextField` has returned last.
    private var field: UInt32 = 0
    private var wireType: UInt8 = 0

    @_lifetime(copy bytes)
    package init(_ bytes: RawSpan) {
        self.bytes = bytes
        end = bytes.byteCount
    }

    /// Starts in the middle of a message, at the beginning of a field.
    @_lifetime(copy bytes)
    init(_ bytes: RawSpan, from position: Int) {
        self.init(bytes)
        self.position = position
    }

    /// Returns the number of the next field; nil at the end of the message.
    @inline(never)
    package mutating func nextField() throws(WireError) -> UInt32? { try nextFieldInline() }

    /// The inlined form of `nextField`, for the few zero-copy message views on the hot path.
    @inline(__always)
    mutating func nextFieldInline() throws(WireError) -> UInt32? {
        if position == end { return nil }
        var tag = UInt64(unsafe bytes.unsafeLoad(fromByteOffset: position, as: UInt8.self))
        if tag < 0x80 { position &+= 1 } else { tag = try longVarint() }
        let number = tag >> 3
        guard number > 0, number < 1 << 29 else { throw .badFieldNumber }
        field = UInt32(truncatingIfNeeded: number)
        wireType = UInt8(truncatingIfNeeded: tag & 7)
        return field
    }

    // MARK: values

    package mutating func read(_ value: inout UInt64) throws(WireError) { value = try number() }
    package mutating func read(_ value: inout Int64) throws(WireError) { value = Int64(bitPattern: try number()) }
    package mutating func read(_ value: inout UInt32) throws(WireError) {
        value = UInt32(truncatingIfNeeded: try number())
    }
    package mutating func read(_ value: inout Int32) throws(WireError) {
        value = Int32(truncatingIfNeeded: try number())
    }
    package mutating func read(_ value: inout Bool) throws(WireError) { value = try number() != 0 }
    package mutating func read<E: WireEnum>(_ value: inout E) throws(WireError) {
        value = E(rawValue: Int32(truncatingIfNeeded: try number()))
    }

    package mutating func read(_ value: inout Bool?) throws(WireError) { value = try number() != 0 }

    @inline(never)
    package mutating func read(_ value: inout Bytes) throws(WireError) {
        let range = try payload()
        value = Bytes(bytes.extracting(range))
    }

    @inline(never)
    package mutating func read(_ value: inout Bytes?) throws(WireError) {
        let range = try payload()
        value = Bytes(bytes.extracting(range))
    }

    @inline(never)
    package mutating func read(_ value: inout String) throws(WireError) {
        let range = try payload()
        value = String(repairing: bytes.extracting(range))
    }

    @inline(never)
    package mutating func read(_ value: inout ByteString) throws(WireError) {
        let range = try payload()
        value = ByteString(Bytes(bytes.extracting(range)))
    }

    /// The borrowed payload of a length-delimited field.
    @inline(never)
    @_lifetime(copy self)
    package mutating func borrow() throws(WireError) -> RawSpan { try borrowInline() }

    /// The inlined form of `borrow`, for the zero-copy message views.
    @inline(__always)
    @_lifetime(copy self)
    mutating func borrowInline() throws(WireError) -> RawSpan {
        let range = try payload()
        return unsafe bytes.extracting(unchecked: range)
    }

    /// Where the payload of a length-delimited field is in the source.
    package mutating func payloadRange() throws(WireError) -> Range<Int> { try payload() }

    /// Whether the current field is length-delimited.
    package var isPayload: Bool { wireType == 2 }
    /// Whether the current field is a varint.
    var isNumber: Bool { wireType == 0 }

    // MARK: messages

    @inline(never)
    package mutating func read<M: WireMessage>(_ value: inout M) throws(WireError) {
        let outerEnd = try enter()
        try value.merge(from: &self)
        leave(to: outerEnd)
    }

    @inline(never)
    package mutating func read<M: WireMessage>(_ value: inout M?) throws(WireError) {
        var message = value.take() ?? M()
        try read(&message)
        value = message
    }

    // MARK: lists

    @inline(never)
    package mutating func read<M: WireMessage>(_ list: inout [M]) throws(WireError) {
        var message = M()
        try read(&message)
        list.append(message)
    }

    @inline(never)
    package mutating func read(_ list: inout [Bytes]) throws(WireError) {
        let range = try payload()
        list.append(Bytes(bytes.extracting(range)))
    }

    @inline(never)
    package mutating func read(_ list: inout [String]) throws(WireError) {
        let range = try payload()
        list.append(String(repairing: bytes.extracting(range)))
    }

    @inline(never)
    package mutating func read(_ list: inout [ByteString]) throws(WireError) {
        let range = try payload()
        list.append(ByteString(Bytes(bytes.extracting(range))))
    }

    /// Reads a repeated numeric field. Both packed and unpacked encodings are accepted, regardless of the schema.
    @inline(never)
    package mutating func read(_ list: inout [UInt64]) throws(WireError) {
        guard wireType == 2 else {
            list.append(try number())
            return
        }
        let outerEnd = try enter()
        while position < end { list.append(try varint()) }
        leave(to: outerEnd)
    }

    @inline(never)
    package mutating func read<E: WireEnum>(_ list: inout [E]) throws(WireError) {
        guard wireType == 2 else {
            list.append(E(rawValue: Int32(truncatingIfNeeded: try number())))
            return
        }
        let outerEnd = try enter()
        while position < end { list.append(E(rawValue: Int32(truncatingIfNeeded: try varint()))) }
        leave(to: outerEnd)
    }

    // MARK: unknown fields

    /// Skips the current field, which may be a group.
    @inline(never)
    package mutating func skip() throws(WireError) {
        switch wireType {
        case 0: _ = try varint()
        case 1: try advance(8)
        case 2: _ = try payload()
        case 3: try skipGroup(field)
        case 4: throw .unmatchedGroup
        case 5: try advance(4)
        default: throw .unknownWireType(wireType)
        }
    }

    private mutating func skipGroup(_ number: UInt32) throws(WireError) {
        guard depth < WireReader.depthMax else { throw .tooDeep }
        depth &+= 1
        while let inner = try nextField() {
            if wireType == 4 {
                guard inner == number else { throw .unmatchedGroup }
                depth &-= 1
                return
            }
            try skip()
        }
        throw .truncated
    }

    // MARK: primitives

    /// Reads the varint of the current field.
    @inline(never)
    package mutating func number() throws(WireError) -> UInt64 {
        guard wireType == 0 else { throw .wrongWireType(field: field, wireType: wireType) }
        return try varint()
    }

    /// Reads a number without a tag, as in packed lists; nil at the end.
    package mutating func bareNumber() throws(WireError) -> UInt64? {
        position == end ? nil : try varint()
    }

    @inline(__always)
    private mutating func varint() throws(WireError) -> UInt64 {
        guard position < end else { throw .truncated }
        let byte = unsafe bytes.unsafeLoad(fromByteOffset: position, as: UInt8.self)
        if byte < 0x80 {
            position &+= 1
            return UInt64(byte)
        }
        return try longVarint()
    }

    @inline(never)
    private mutating func longVarint() throws(WireError) -> UInt64 {
        if end &- position >= 8 {
            // Fast path for long varints, such as the IDs in every log entry: decode eight bytes at once.
            let word = unsafe bytes.unsafeLoadUnaligned(fromByteOffset: position, as: UInt64.self).littleEndian
            let ends = ~word & 0x8080_8080_8080_8080
            if ends != 0 {
                let last = ends.trailingZeroBitCount
                position &+= (last &+ 1) / 8
                return WireReader.sevenBits(word & (UInt64.max &>> UInt64(63 &- last)))
            }
            let first = WireReader.sevenBits(word)
            position &+= 8
            let tail = try varintTail()
            return first | tail &<< 56
        }
        var value: UInt64 = 0
        var shift: UInt64 = 0
        while position < end {
            let byte = unsafe bytes.unsafeLoad(fromByteOffset: position, as: UInt8.self)
            position &+= 1
            if shift == 63, byte > 1 { throw .overlongNumber }
            value |= UInt64(byte & 0x7f) &<< shift
            if byte < 0x80 { return value }
            shift &+= 7
        }
        throw .truncated
    }

    /// Packs the low seven bits of each of eight varint bytes into one number, least significant first.
    @inline(__always)
    private static func sevenBits(_ word: UInt64) -> UInt64 {
        var bits = word & 0x7f7f_7f7f_7f7f_7f7f
        bits = bits & 0x007f_007f_007f_007f | (bits & 0x7f00_7f00_7f00_7f00) &>> 1
        bits = bits & 0x0000_3fff_0000_3fff | (bits & 0x3fff_0000_3fff_0000) &>> 2
        return bits & 0x0fff_ffff | (bits & 0x0fff_ffff_0000_0000) &>> 4
    }

    /// Reads the ninth and tenth byte of a varint. Only one bit of the tenth may be set.
    private mutating func varintTail() throws(WireError) -> UInt64 {
        guard position < end else { throw .truncated }
        let ninth = unsafe bytes.unsafeLoad(fromByteOffset: position, as: UInt8.self)
        position &+= 1
        if ninth < 0x80 { return UInt64(ninth) }
        guard position < end else { throw .truncated }
        let tenth = unsafe bytes.unsafeLoad(fromByteOffset: position, as: UInt8.self)
        position &+= 1
        guard tenth <= 1 else { throw .overlongNumber }
        return UInt64(ninth & 0x7f) | UInt64(tenth) &<< 7
    }

    /// Returns where the payload of the current length-delimited field is, and moves past it.
    @inline(__always)
    private mutating func payload() throws(WireError) -> Range<Int> {
        guard wireType == 2 else { throw .wrongWireType(field: field, wireType: wireType) }
        let length = try varint()
        let left = UInt64(truncatingIfNeeded: end &- position)
        guard length <= left else { throw length > UInt64(Int64.max) ? .badLength : .truncated }
        let start = position
        position &+= Int(truncatingIfNeeded: length)
        return unsafe Range(uncheckedBounds: (start, position))
    }

    /// Enters a nested message by limiting the reader to its payload. Returns the end of the outer message, to be passed to `leave`.
    private mutating func enter() throws(WireError) -> Int {
        guard depth < WireReader.depthMax else { throw .tooDeep }
        let range = try payload()
        let outerEnd = end
        position = range.lowerBound
        end = range.upperBound
        depth &+= 1
        return outerEnd
    }

    private mutating func leave(to outerEnd: Int) {
        position = end
        end = outerEnd
        depth &-= 1
    }

    private mutating func advance(_ count: Int) throws(WireError) {
        guard end &- position >= count else { throw .truncated }
        position &+= count
    }
}
