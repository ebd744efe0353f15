// The connections of one server by index: those of its own loop, and the proxies for those on I/O threads.

import GRPC
import Primitives

/// A `ServerConnection` or a `ConnectionProxy`.
protocol ManagedConnection: AnyObject {
    var identity: ConnectionIdentity { get }
    var usage: ConnectionUsage { get }
    /// Processes waiting requests for one time slice. Returns true if more remain.
    func runSlice() -> Bool
    /// Announces a graceful shutdown and ends the streams. Once `isFinal`, refuses new calls and closes after the last open one.
    func drain(_ status: GRPCStatus, isFinal: Bool)
    /// Closes the connection to free its descriptor. HTTP/2 clients get a GOAWAY, so they know that no call was lost.
    func evict()
    func close()
}

struct ConnectionTable {
    struct Entry {
        fileprivate(set) var local: ServerConnection?
        fileprivate(set) var proxy: ConnectionProxy?
        /// The connection's ID in the server's `ClientCertificateObserver`.
        var certificate: Int?
        /// The bytes that `HTTPServer.takeTransferred` has reported.
        var reportedBytes: UInt64 = 0
    }

    var entries: [Entry] = []
    private(set) var count = 0
    private var free: [Int32] = []
    private var allocated: UInt64 = 0

    @inline(__always)
    func local(_ index: Int32) -> ServerConnection? { entries.indices.contains(Int(index)) ? entries[Int(index)].local : nil }
    func proxy(_ index: Int32) -> ConnectionProxy? { entries.indices.contains(Int(index)) ? entries[Int(index)].proxy : nil }
    subscript(index: Int32) -> (any ManagedConnection)? { local(index) ?? proxy(index) }

    /// All connections, except those that an I/O thread is about to close.
    var all: [any ManagedConnection] { entries.indices.compactMap { entries[$0].proxy?.isEvicted == true ? nil : self[Int32($0)] } }

    /// Chooses the index of the connection that is inserted next. Only the main server does this.
    mutating func allocate(_ peer: PeerIdentity) -> ConnectionIdentity {
        invariant(count + free.count == entries.count, "every index is in use or free")
        allocated += 1
        return ConnectionIdentity(index: free.popLast() ?? Int32(entries.count), firstSerial: allocated << 32, peer: peer)
    }

    mutating func insert(_ connection: ServerConnection, at index: Int32) {
        invariant(self[index] == nil, "connection \(index) exists")
        while index >= entries.count { entries.append(Entry()) }
        entries[Int(index)].local = connection
        count += 1
    }

    mutating func replace(_ index: Int32, with proxy: ConnectionProxy) {
        invariant(local(index) != nil, "connection \(index) is assigned to a thread once")
        entries[Int(index)].local = nil
        entries[Int(index)].proxy = proxy
    }

    mutating func remove(_ index: Int32) -> Entry {
        invariant(self[index] != nil, "connection \(index) is removed once")
        defer { entries[Int(index)] = Entry() }
        if allocated > 0 { free.append(index) }
        count -= 1
        return entries[Int(index)]
    }
}
