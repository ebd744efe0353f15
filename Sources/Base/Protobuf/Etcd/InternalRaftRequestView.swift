// Reads the envelope of a Raft entry without decoding the request inside: its header, its request type, and the location of its bytes. The
// caller can then decode `body` as that type, without copying it.
//
//     let entry = try InternalRaftRequestView(decoding: data)
//     switch entry.kindField {
//     case InternalRaftRequest.RequestFieldNumber.put: let put = try PutRequestView(decoding: entry.body) …

import Primitives

package struct InternalRaftRequestView: ~Escapable {
    package var id: UInt64 = 0
    package var header: RequestHeaderView
    package var hasHeader = false
    /// The field number of the request; 0 when there is none. See `InternalRaftRequest.RequestFieldNumber`.
    package var kindField: UInt32 = 0
    /// The encoded request, whose type `kindField` identifies.
    package var body: RawSpan

    @_lifetime(copy bytes)
    package init(decoding bytes: RawSpan) throws(WireError) {
        header = try RequestHeaderView(decoding: bytes.extracting(first: 0))
        body = bytes.extracting(first: 0)
        var reader = WireReader(bytes)
        while let field = try reader.nextFieldInline() {
            switch field {
            case 1: try reader.read(&id)
            case 100:
                header = try RequestHeaderView(decoding: try reader.borrowInline())
                hasHeader = true
            case _ where InternalRaftRequest.RequestFieldNumber.contains(field):
                kindField = field
                body = try reader.borrowInline()
            default: try reader.skip()
            }
        }
    }

    /// The ID that matches the result to the waiting request. It comes from the header unless field 1 is set.
    package var requestID: UInt64 { id != 0 ? id : header.id }
}

extension InternalRaftRequest {
    /// The protobuf field number of each request type.
    package enum RequestFieldNumber {
        package static let v2: UInt32 = 2
        package static let range: UInt32 = 3
        package static let put: UInt32 = 4
        package static let deleteRange: UInt32 = 5
        package static let txn: UInt32 = 6
        package static let compaction: UInt32 = 7
        package static let leaseGrant: UInt32 = 8
        package static let leaseRevoke: UInt32 = 9
        package static let alarm: UInt32 = 10
        package static let leaseCheckpoint: UInt32 = 11

        package static func contains(_ field: UInt32) -> Bool {
            switch field {
            case 2...11, 1000, 1011...1013, 1100...1107, 1200...1204, 1300...1302, 9900: true
            default: false
            }
        }
    }

    /// Appends an encoded request as a complete log payload. The fields are in ascending order, so requests with numbers below 100
    /// come before the header and the others after it.
    package static func append(
        to buffer: inout [UInt8], header: RequestHeader, kindField: UInt32, body: RawSpan
    ) {
        if kindField < 100 { buffer.appendWire(kindField, message: body) }
        let username = header.username.bytes
        let nameSize = username.isEmpty ? 0 : Varint.payloadFieldSize(2, username.count)
        let size = Varint.fieldSize(1, header.id) + nameSize + Varint.fieldSize(3, header.authRevision)
        buffer.appendWireHeader(100, length: size)
        buffer.appendWire(1, header.id)
        buffer.appendWire(2, bytes: username.rawSpan)
        buffer.appendWire(3, header.authRevision)
        if kindField > 100 { buffer.appendWire(kindField, message: body) }
    }
}
