// Why bytes from another member are not a valid message. Except where noted, their connection is closed.

import Protobuf

package enum PeerWireError: Error, Equatable, CustomStringConvertible {
    case malformed(WireError)
    /// A message of an unknown kind, or of one that is never sent. The frame is complete, so the stream can continue.
    case unknownMessageKind(UInt64)
    case entryKind(UInt64)
    /// The entries of an append are not consecutive, or one has a later term than the message.
    case entryOrder
    /// A snapshot message without a snapshot.
    case snapshotMissing
    /// There is no such type of frame in a msgapp stream.
    case frameType(UInt8)
    /// A full message in a msgapp stream is not an append.
    case notAnAppend
    case compressedEntry
    case tooLarge(UInt64, limit: Int)

    package var description: String {
        switch self {
        case .malformed(let error): "\(error)"
        case .unknownMessageKind(let kind): "message of type \(kind), which is not valid between members"
        case .entryKind(let kind): "entry of unknown type \(kind)"
        case .entryOrder: "entries are not consecutive"
        case .snapshotMissing: "snapshot message without a snapshot"
        case .frameType(let type): "frame of unknown type \(type)"
        case .notAnAppend: "a message other than MsgApp on the MsgApp stream"
        case .compressedEntry: "a compressed entry is damaged"
        case .tooLarge(let size, let limit): "announced size \(size) exceeds the limit of \(limit)"
        }
    }
}
