// An MVCC revision. Each transaction that changes the store gets the next `main` number; `sub` numbers its changes from zero, in execution
// order.

@usableFromInline
package struct Revision: Hashable, Comparable, Sendable, CustomStringConvertible {
    @usableFromInline package var main: Int64
    @usableFromInline package var sub: Int64

    @inlinable package init(main: Int64, sub: Int64 = 0) {
        self.main = main
        self.sub = sub
    }

    @inlinable package static func < (a: Revision, b: Revision) -> Bool {
        a.main != b.main ? a.main < b.main : a.sub < b.sub
    }

    @usableFromInline package var description: String { "\(main).\(sub)" }
}
