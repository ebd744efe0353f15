// Tracks in-flight calls and their callers for the access log. A member may serve 100,000 calls per second, so table slots are reused and a
// call needs no allocation or reference counting.

import Primitives
import Replica
import Telemetry
import Transport

struct InFlightAccessRecords {
    private struct Entry {
        var record = AccessLogRecord(.put)
        var keys: AccessedKeys
        var started: UInt64 = 0
        var caller = 0
        /// The caller's unverified credentials, from which the user name is resolved when the call ends; nil if there are none.
        var credentials: Caller?
    }

    private let filter: AccessLog.Filter
    private var entries: [Entry] = []
    private var free: [Int32] = []
    private var callers = ClientIdentityCache()
    private(set) var batch = AccessLogBatch()
    private var batchNumber = 1

    init(_ wanted: AccessLog.Filter) { self.filter = wanted }

    /// Returns nil if the filter matches none of the call's keys. `isEarly`: the keys are only known when the call completes.
    mutating func open(isEarly: Bool, _ read: (inout AccessedKeys) -> Void) -> AccessLogHandle? {
        var place = free.popLast() ?? -1
        if place < 0 {
            place = Int32(entries.count)
            entries.append(Entry(keys: AccessedKeys(filter)))
        }
        read(&entries[Int(place)].keys)
        if isEarly || entries[Int(place)].keys.count > 0 { return AccessLogHandle(place: place) }
        free.append(place)
        return nil
    }

    mutating func begin(
        _ note: AccessLogHandle, _ method: AccessLogMethod, _ caller: Caller, _ call: ServerCall?, started: UInt64, byteCount: Int
    ) {
        let place = Int(note.slot)
        entries[place].record = AccessLogRecord(method)
        entries[place].record.byteCount = byteCount
        entries[place].started = started
        if caller.token != nil || caller.commonName != nil { entries[place].credentials = caller }
        entries[place].caller =
            caller.isInternal ? ClientIdentityCache.thisMember : call.flatMap { callers.find($0) } ?? ClientIdentityCache.unknown
        callers.beginCall(entries[place].caller)
    }

    /// Whether the call's connection is not registered yet. Register it with `register`.
    func isUnregistered(_ call: ServerCall) -> Bool { callers.find(call) == nil }
    mutating func register(_ call: ServerCall, _ peer: PeerIdentity?) { callers.add(call, peer) }

    func hasKeys(_ note: AccessLogHandle) -> Bool { entries[Int(note.slot)].keys.count > 0 }
    func keyBytes(_ note: AccessLogHandle) -> Int { entries[Int(note.slot)].keys.list.bytes.count }
    func credentials(_ note: AccessLogHandle) -> Caller? { entries[Int(note.slot)].credentials }
    mutating func add(_ note: AccessLogHandle, _ verb: AccessLogKeyList.Operation, _ key: RawSpan) {
        entries[Int(note.slot)].keys.add(verb, key, key.extracting(first: 0))
    }

    /// Appends the call's record to the current batch. Returns false if the batch is full.
    mutating func write(
        _ note: AccessLogHandle, responseBytes: Int, revision: Int64, isChange: Bool, monotonic: UInt64, wall: UInt64, user: Bytes,
        failure: Bytes
    ) -> Bool {
        let place = Int(note.slot)
        var record = entries[place].record
        // A write is logged with the size of its request, a read with the size of its response.
        if record.byteCount == 0 { record.byteCount = responseBytes }
        record.revision = revision
        record.isChange = isChange
        record.time = wall
        record.nanoseconds = monotonic &- entries[place].started
        record.caller = callers.number(entries[place].caller, on: &batch, batchNumber)
        return batch.append(record, keys: entries[place].keys.list, user: user, failure: failure)
    }

    mutating func takeBatch() -> AccessLogBatch {
        let full = batch
        batch = AccessLogBatch()
        batchNumber += 1
        return full
    }

    mutating func close(_ note: AccessLogHandle) {
        let place = Int(note.slot)
        callers.endCall(entries[place].caller)
        entries[place].keys.removeAll()
        if entries[place].credentials != nil { entries[place].credentials = nil }
        free.append(note.slot)
    }
}

/// The formatted identity of the client on each connection.
private struct ClientIdentityCache {
    private struct Entry {
        /// The server's unique serial number for the connection.
        var connection: UInt64 = 0
        var text: Bytes
        /// The number of the last batch that contains `text`. `number` is the index of `text` in that batch's list of callers.
        var batchNumber = 0
        var number = 0
        /// The number of in-flight calls. The entry is kept until they are logged, even if the connection has closed.
        var inFlightCalls = 0
        var isClosed = false
    }

    static let thisMember = 0, unknown = 1
    private var entries = ["this member", ""].map { Entry(text: AccessLogFormatter.caller(certificate: nil, address: $0)) }
    private var free: [Int] = []
    /// Indexed by the connection's slot in the server's table. A closed connection's entry stays until the slot is reused.
    private var entryIndexByConnection: [Int] = []

    func find(_ call: ServerCall) -> Int? {
        let connection = Int(call.connection)
        guard connection < entryIndexByConnection.count else { return nil }
        let place = entryIndexByConnection[connection]
        return place >= 0 && entries[place].connection == call.serial >> 32 ? place : nil
    }

    mutating func add(_ call: ServerCall, _ peer: PeerIdentity?) {
        let connection = Int(call.connection)
        while entryIndexByConnection.count <= connection { entryIndexByConnection.append(-1) }
        let former = entryIndexByConnection[connection]
        if former >= 0 {
            entries[former].isClosed = true
            if entries[former].inFlightCalls == 0 { free.append(former) }
        }
        let text = AccessLogFormatter.caller(certificate: peer?.commonName, host: peer?.hostName, address: peer?.address ?? "")
        let entry = Entry(connection: call.serial >> 32, text: text)
        if let place = free.popLast() {
            entries[place] = entry
            entryIndexByConnection[connection] = place
        } else {
            entryIndexByConnection[connection] = entries.count
            entries.append(entry)
        }
    }

    mutating func number(_ place: Int, on page: inout AccessLogBatch, _ pageNumber: Int) -> Int {
        if entries[place].batchNumber != pageNumber {
            entries[place].batchNumber = pageNumber
            entries[place].number = page.add(caller: entries[place].text)
        }
        return entries[place].number
    }

    mutating func beginCall(_ place: Int) { entries[place].inFlightCalls += 1 }

    mutating func endCall(_ place: Int) {
        entries[place].inFlightCalls -= 1
        if entries[place].isClosed, entries[place].inFlightCalls == 0 { free.append(place) }
    }
}
