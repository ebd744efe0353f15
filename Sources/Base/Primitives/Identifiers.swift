// Distinct types for the different kinds of IDs, so that the compiler rejects a mix-up.

/// Owned bytes: a key, a value, an encoded message.
package typealias Bytes = [UInt8]

/// A raft term.
package typealias Term = UInt64

/// A position in the replicated log; the first entry is 1.
package typealias LogIndex = UInt64

/// The ID of a cluster member; zero means none. It is shown as lower-case hexadecimal without leading zeros.
@usableFromInline
package struct MemberID: Hashable, Comparable, Sendable, CustomStringConvertible {
    @usableFromInline package var rawValue: UInt64

    @inlinable package init(_ rawValue: UInt64) { self.rawValue = rawValue }

    @inlinable package static var none: MemberID { MemberID(0) }

    @inlinable package static func < (a: MemberID, b: MemberID) -> Bool { a.rawValue < b.rawValue }
    @usableFromInline package var description: String { String(rawValue, radix: 16) }
}

/// The ID of a cluster, fixed at bootstrap.
@usableFromInline
package struct ClusterID: Hashable, Sendable, CustomStringConvertible {
    @usableFromInline package var rawValue: UInt64

    @inlinable package init(_ rawValue: UInt64) { self.rawValue = rawValue }

    @usableFromInline package var description: String { String(rawValue, radix: 16) }
}

/// A lease's id as clients see it. Negative ids are legal; zero means "no lease".
@usableFromInline
package struct LeaseID: Hashable, Comparable, Sendable, CustomStringConvertible {
    @usableFromInline package var rawValue: Int64

    @inlinable package init(_ rawValue: Int64) { self.rawValue = rawValue }

    @inlinable package static var none: LeaseID { LeaseID(0) }

    @inlinable package static func < (a: LeaseID, b: LeaseID) -> Bool { a.rawValue < b.rawValue }
    @usableFromInline package var description: String { String(rawValue, radix: 16) }
}
