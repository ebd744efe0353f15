// Safe `RawSpan` views of byte arrays. The standard library marks raw views of typed memory as unsafe because they could expose padding,
// but bytes have none.

extension Array where Element == UInt8 {
    /// The bytes, borrowed.
    package var rawSpan: RawSpan {
        @_lifetime(borrow self)
        @inlinable get {
            let view = span
            return unsafe _overrideLifetime(view.bytes, borrowing: self)
        }
    }
}

extension Array where Element == UInt8 {
    /// Copies the bytes of a view into a new array.
    @inlinable package init(_ bytes: RawSpan) {
        self = unsafe bytes.withUnsafeBytes { unsafe Array($0) }
    }

    /// Appends the bytes of a view.
    @inlinable package mutating func append(_ bytes: RawSpan) {
        unsafe bytes.withUnsafeBytes { unsafe append(contentsOf: $0) }
    }

    /// Drops the first `gone` bytes of a send buffer, which were already sent, once they outnumber the remaining bytes. Each byte is then
    /// moved at most once on average. Compacting after every chunk would cost ten seconds for a 300 MB response.
    package mutating func dropSentPrefix(_ gone: inout Int) {
        guard gone > 1 << 20, gone > count - gone else { return }
        removeSubrange(..<gone)
        gone = 0
    }
}

extension OutputSpan where Element == UInt8 {
    /// Appends the bytes of a view. The span must have enough free capacity.
    @inlinable @inline(__always)
    @_lifetime(self: copy self)
    package mutating func append(_ bytes: RawSpan) {
        let count = bytes.byteCount
        invariant(count <= freeCapacity, "\(count) bytes exceed the free capacity of \(freeCapacity)")
        unsafe bytes.withUnsafeBytes { source in
            unsafe withUnsafeMutableBufferPointer { buffer, initialized in
                guard let from = source.baseAddress, let to = buffer.baseAddress else { return }
                unsafe UnsafeMutableRawPointer(to + initialized).copyMemory(from: from, byteCount: count)
                initialized += count
            }
        }
    }

    /// Appends a number, most significant byte first.
    @inlinable @inline(__always)
    @_lifetime(self: copy self)
    package mutating func append(bigEndian number: UInt64) {
        invariant(freeCapacity >= 8, "8 bytes exceed the free capacity of \(freeCapacity)")
        unsafe withUnsafeMutableBufferPointer { buffer, initialized in
            guard let to = buffer.baseAddress else { return }
            unsafe UnsafeMutableRawPointer(to + initialized).storeBytes(of: number.bigEndian, as: UInt64.self)
            initialized += 8
        }
    }
}

extension RawSpan {
    /// The byte at an offset. The bounds are checked.
    @inlinable package subscript(byte offset: Int) -> UInt8 {
        invariant(offset >= 0 && offset < byteCount, "byte \(offset) of \(byteCount)")
        return unsafe unsafeLoad(fromByteOffset: offset, as: UInt8.self)
    }

    /// Loads the eight bytes at `offset` as a native-endian integer. The bounds are checked.
    @inlinable package func eightBytes(at offset: Int) -> UInt64 {
        invariant(offset >= 0 && offset <= byteCount - 8, "8 bytes at \(offset) of \(byteCount)")
        return unsafe unsafeLoadUnaligned(fromByteOffset: offset, as: UInt64.self)
    }

    /// Whether both views contain the same bytes.
    @inlinable package func elementsEqual(_ other: RawSpan) -> Bool {
        guard byteCount == other.byteCount else { return false }
        return compare(other) == 0
    }

    /// Negative, zero or positive when this sorts before, equal to or after `other`. Bytes are unsigned, and a prefix comes first.
    @inlinable package func compare(_ other: RawSpan) -> Int {
        let shared = min(byteCount, other.byteCount)
        var i = 0
        while i &+ 8 <= shared {
            let a = unsafe unsafeLoadUnaligned(fromByteOffset: i, as: UInt64.self)
            let b = unsafe other.unsafeLoadUnaligned(fromByteOffset: i, as: UInt64.self)
            if a != b { return a.bigEndian < b.bigEndian ? -1 : 1 }
            i &+= 8
        }
        if i < shared, i > 0 {
            // Compare the last eight bytes in one step. Those that overlap the previous step are known to be equal.
            let a = unsafe unsafeLoadUnaligned(fromByteOffset: shared &- 8, as: UInt64.self)
            let b = unsafe other.unsafeLoadUnaligned(fromByteOffset: shared &- 8, as: UInt64.self)
            return a == b ? byteCount - other.byteCount : a.bigEndian < b.bigEndian ? -1 : 1
        }
        while i < shared {
            let a = unsafe unsafeLoad(fromByteOffset: i, as: UInt8.self)
            let b = unsafe other.unsafeLoad(fromByteOffset: i, as: UInt8.self)
            if a != b { return a < b ? -1 : 1 }
            i &+= 1
        }
        return byteCount - other.byteCount
    }
}
