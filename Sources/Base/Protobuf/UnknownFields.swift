// etcd keeps the bytes of a client's message that it does not understand, and writes them back after the known fields, into its log and
// its store. Its decoders accept more there than `WireReader` does, and each release accepts something else: known fields with another wire
// type, unmatched groups, overlong numbers. So instead of skipping these bytes field by field, this file cuts them off.

import Primitives

extension WireMessage {
    /// Copies a message that etcd has encoded, ending each nested message before its first unknown field. The outermost message is etcd's
    /// own, so all of its fields must be known.
    package static func withoutUnknownFields(_ bytes: RawSpan, depthMax: Int = WireReader.depthMax) throws(WireError) -> Bytes {
        let (known, isComplete) = try descriptor.knownPrefix(of: bytes, depthLeft: depthMax)
        guard isComplete else { throw .badFieldNumber }
        return known
    }
}

extension MessageDescriptor {
    fileprivate func knownPrefix(of bytes: RawSpan, depthLeft: Int) throws(WireError) -> (bytes: Bytes, isComplete: Bool) {
        guard depthLeft > 0 else { throw .tooDeep }
        var reader = WireReader(bytes)
        var known: Bytes = []
        while reader.position < bytes.byteCount {
            guard let number = try? reader.nextField(), let field = field(number: number) else { return (known, false) }
            switch field.kind {
            case .message(let descriptor):
                guard reader.isPayload else { return (known, false) }
                let nested = try descriptor().knownPrefix(of: try reader.borrow(), depthLeft: depthLeft - 1).bytes
                known.appendWire(number, message: nested.rawSpan)
            case .string, .bytes:
                guard reader.isPayload else { return (known, false) }
                known.appendWire(number, message: try reader.borrow())
            case .bool, .int32, .int64, .uint32, .uint64, .enumeration:
                invariant(!field.isRepeated, "\(name).\(field.name) could be packed, which no logged or stored field is")
                guard reader.isNumber else { return (known, false) }
                known.appendVarint(UInt64(number) << 3)
                known.appendVarint(try reader.number())
            }
        }
        return (known, true)
    }
}
