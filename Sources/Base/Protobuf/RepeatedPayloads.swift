// A zero-copy view of a repeated length-delimited protobuf field. The enclosing message view has already validated and counted the
// elements. Iteration scans the encoded message again, which is cheaper than storing a list.
//
//     var operations = view.success.makeIterator()
//     while let bytes = operations.next() { let operation = try RequestOpView(decoding: bytes) … }

import Primitives

package struct RepeatedPayloads: ~Escapable {
    private let message: RawSpan
    private let field: UInt32
    package private(set) var count = 0
    /// The total encoded size of all occurrences of the field, assuming minimal varints.
    package private(set) var encodedSize = 0
    /// The range of the first payload, where iteration starts.
    private var first = 0..<0

    @_lifetime(copy message)
    init(_ message: RawSpan, field: UInt32) {
        self.message = message
        self.field = field
    }

    package var isEmpty: Bool { count == 0 }

    /// Records one occurrence of the field. The enclosing view calls this while it decodes the message.
    mutating func met(_ reader: inout WireReader) throws(WireError) {
        let place = try reader.payloadRange()
        if count == 0 { first = place }
        count &+= 1
        encodedSize &+= Varint.payloadFieldSize(field, place.count)
    }

    @_lifetime(copy self)
    package func makeIterator() -> Iterator { Iterator(message, field: field, first: first, count: count) }

    package struct Iterator: ~Escapable {
        private let message: RawSpan
        private var reader: WireReader
        private let field: UInt32
        private let first: Range<Int>
        private let count: Int
        private var returnedCount = 0

        @_lifetime(copy message)
        init(_ message: RawSpan, field: UInt32, first: Range<Int>, count: Int) {
            self.message = message
            reader = WireReader(message, from: first.upperBound)
            self.field = field
            self.first = first
            self.count = count
        }

        @_lifetime(copy self)
        package mutating func next() -> RawSpan? {
            if returnedCount == count { return nil }
            returnedCount &+= 1
            if returnedCount == 1 { return message.extracting(first) }
            do {
                while let number = try reader.nextField() {
                    if number == field { return try reader.borrow() }
                    try reader.skip()
                }
            } catch {
                unreachable("the view has read these bytes before: \(error)")
            }
            unreachable("the view has counted \(count) of field \(field)")
        }
    }
}
