// A FIFO queue of streams. It is an intrusive linked list, so a closed stream is removed in constant time and the queue cannot outgrow the
// number of streams.

import Primitives

@safe struct StreamQueue {
    private(set) var first: Int32 = -1
    private var last: Int32 = -1

    @inline(__always)
    var isEmpty: Bool { first < 0 }

    @inline(__always)
    mutating func append(_ slot: Int, _ waits: ServerStream.SendQueueKind, _ streams: inout StreamSlab<ServerStream>) {
        let stream = unsafe streams.pointer(slot)
        unsafe stream.pointee.sendQueue = waits
        unsafe stream.pointee.previous = last
        unsafe stream.pointee.next = -1
        if last < 0 {
            first = Int32(truncatingIfNeeded: slot)
        } else {
            unsafe streams.pointer(Int(last)).pointee.next = Int32(truncatingIfNeeded: slot)
        }
        last = Int32(truncatingIfNeeded: slot)
    }

    /// Removes a stream that is in this list.
    @inline(__always)
    mutating func remove(_ slot: Int, _ streams: inout StreamSlab<ServerStream>) {
        let stream = unsafe streams.pointer(slot)
        let (before, after) = unsafe (stream.pointee.previous, stream.pointee.next)
        unsafe stream.pointee.sendQueue = .notQueued
        if before < 0 { first = after } else { unsafe streams.pointer(Int(before)).pointee.next = after }
        if after < 0 { last = before } else { unsafe streams.pointer(Int(after)).pointee.previous = before }
    }
}
