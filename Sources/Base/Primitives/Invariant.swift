// Assertions that are checked in every build. A violated invariant is a bug in Covey: the process prints the condition's location and
// values, and stops, because continuing could corrupt data. External input is never checked this way.

/// Stops the process with `message` when `condition` is false, in debug and release alike.
@inlinable @inline(__always)
package func invariant(
    _ condition: @autoclosure () -> Bool, _ message: @autoclosure () -> String,
    file: StaticString = #fileID, line: UInt = #line
) {
    if !condition() { invariantViolated(message(), file: file, line: line) }
}

/// For a branch that cannot be reached.
@usableFromInline
package func unreachable(_ message: String, file: StaticString = #fileID, line: UInt = #line) -> Never {
    invariantViolated(message, file: file, line: line)
}

@usableFromInline @inline(never)
package func invariantViolated(_ message: String, file: StaticString, line: UInt) -> Never {
    fatalError("invariant violated: \(message)", file: file, line: line)
}
