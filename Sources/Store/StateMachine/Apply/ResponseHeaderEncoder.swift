// The header of every response: the member that responded, and its revision and term. The part that never changes is encoded only
// once.

import Primitives

package struct ResponseHeaderEncoder: Sendable {
    /// Fields 1 and 2, which contain the ids of the cluster and the member.
    private let identity: Bytes

    package init(cluster: ClusterID, member: MemberID) {
        var bytes: Bytes = []
        ResponseFieldWriter.number(0x08, cluster.rawValue, &bytes)
        ResponseFieldWriter.number(0x10, member.rawValue, &bytes)
        identity = bytes
    }

    /// Appends the header as field 1 of a response. A revision of 0 is left out.
    package func append(revision: Int64, term: Term, to bytes: inout Bytes) {
        let count =
            identity.count + ResponseFieldWriter.numberCount(UInt64(bitPattern: revision)) + ResponseFieldWriter.numberCount(term)
        // The header has four fields of at most 11 bytes each, so its length fits in a one-byte varint.
        invariant(count < 0x80, "a header of \(count) bytes")
        bytes.append(addingCapacity: 2 + count) { output in
            output.append(0x0a)
            output.append(UInt8(truncatingIfNeeded: count))
            output.append(identity.rawSpan)
            ResponseHeaderEncoder.number(0x18, UInt64(bitPattern: revision), &output)
            ResponseHeaderEncoder.number(0x20, term, &output)
        }
    }

    @inline(__always)
    private static func number(_ tag: UInt8, _ value: UInt64, _ output: inout OutputSpan<UInt8>) {
        if value == 0 { return }
        output.append(tag)
        var rest = value
        while rest >= 0x80 {
            output.append(UInt8(truncatingIfNeeded: rest) | 0x80)
            rest >>= 7
        }
        output.append(UInt8(truncatingIfNeeded: rest))
    }
}

/// Appends protobuf fields with one-byte tags, front to back, for responses that are assembled from stored bytes.
enum ResponseFieldWriter {
    @inline(__always)
    static func varint(_ value: UInt64, _ bytes: inout Bytes) {
        var rest = value
        while rest >= 0x80 {
            bytes.append(UInt8(truncatingIfNeeded: rest) | 0x80)
            rest >>= 7
        }
        bytes.append(UInt8(truncatingIfNeeded: rest))
    }

    /// Appends a varint field, unless its value is 0, which proto3 omits.
    @inline(__always)
    static func number(_ tag: UInt8, _ value: UInt64, _ bytes: inout Bytes) {
        if value == 0 { return }
        bytes.append(tag)
        varint(value, &bytes)
    }

    @inline(__always)
    static func numberCount(_ value: UInt64) -> Int { value == 0 ? 0 : 1 + max(1, (70 - value.leadingZeroBitCount) / 7) }
}
