// Why bytes could not be decoded as the expected message. Clients see these texts after "grpc: error unmarshalling request: ".

package enum WireError: Error, Equatable, CustomStringConvertible {
    /// A tag, number or length continues beyond the end.
    case truncated
    /// A varint has more than 64 bits.
    case overlongNumber
    /// A length is greater than the rest of the message.
    case badLength
    /// A field number is zero or greater than 2^29 - 1.
    case badFieldNumber
    /// The wire type is 6 or 7, which do not exist.
    case unknownWireType(UInt8)
    /// A known field has the wrong wire type.
    case wrongWireType(field: UInt32, wireType: UInt8)
    /// An end-group tag has no matching start-group tag.
    case unmatchedGroup
    /// Messages or groups are nested more deeply than `WireReader.depthMax`.
    case tooDeep

    package var description: String {
        switch self {
        case .truncated: "unexpected EOF"
        case .overlongNumber: "proto: integer overflow"
        case .badLength: "proto: length out of range"
        case .badFieldNumber: "proto: illegal tag"
        case .unknownWireType(let type): "proto: illegal wireType \(type)"
        case .wrongWireType(let field, let type): "proto: wrong wireType = \(type) for field \(field)"
        case .unmatchedGroup: "proto: unexpected end of group"
        case .tooDeep: "proto: messages nested too deep"
        }
    }
}
