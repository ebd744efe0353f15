// The storage clients of three API servers, on one thread. Each has one connection per resource, and watches that resource on it.

import Glibc
import Primitives
import Protobuf
import TLS

final class APIServers {
    private enum Call {
        case write(ObjectWrite, expectedRevision: Int64)
        case other(StorageMethod, request: Bytes, completion: (Bytes?) -> Void)
    }

    /// One API server's client for one resource. It moves to the next endpoint when its connection breaks.
    private final class Client {
        let resource: KubernetesResource
        var endpoint: Int
        var connection: StorageConnection<Call>?
        var nextConnect: UInt64 = 0
        /// Calls are encoded only when they can be sent, so a backlog takes little memory.
        var unsent = Deque<Call>()
        /// The revision up to which events have arrived. Nil until the watch is created.
        var watchedRevision: Int64?
        var events = 0

        init(resource: KubernetesResource, endpoint: Int) { (self.resource, self.endpoint) = (resource, endpoint) }
    }

    static let count = 3
    private static let reconnectNanoseconds: UInt64 = 100_000_000

    var statistics = WorkloadStatistics()
    /// Writes that were submitted and have not ended.
    private(set) var outstanding = 0
    private(set) var revision: Int64 = 0

    private let endpoints: [StorageEndpoint]
    private let tls: TLSContext?
    private let corpus: ObjectCorpus
    private let clients: [Client]
    private var polls: [pollfd]
    private var objects: [(revision: Int64, isBeingWritten: Bool)]
    /// Writes that need the revision from the preceding write of the same object, by slot.
    private var waiting: [Int: [ObjectWrite]] = [:]
    private var eventLease: Int64 = 0
    /// The revision after which the watches start. Nil before `startWatches`.
    private var watchStart: Int64?
    /// When each revision since `watchStart` was acknowledged; the maximum if it was not.
    private var responseTimes: [UInt64] = []
    /// Successful writes since `watchStart`, by resource.
    private var expectedEvents = KubernetesResource.allCases.map { _ in 0 }
    private var key: Bytes = []
    private var value: Bytes = []

    init(endpoints: [StorageEndpoint], tls: TLSContext?, corpus: ObjectCorpus, slots: Int) {
        self.endpoints = endpoints
        self.tls = tls
        self.corpus = corpus
        clients = KubernetesResource.allCases.flatMap { resource in (0..<Self.count).map { Client(resource: resource, endpoint: $0) } }
        polls = clients.map { _ in pollfd() }
        objects = Array(repeating: (0, false), count: slots)
    }

    /// Events of acknowledged writes that have not arrived, summed over the API servers.
    var missingEvents: Int { clients.reduce(0) { $0 + max(0, expectedEvents[$1.resource.rawValue] - $1.events) } }

    /// Grants the lease for events, with Kubernetes' default TTL, and reconnects with watches. No write may be outstanding.
    func startWatches(expectedWrites: Int) {
        guard let lease: LeaseGrantResponse = call(.leaseGrant, LeaseGrantRequest(ttl: 3660)),
            let read: RangeResponse = call(.range, RangeRequest(key: Bytes("/registry/health".utf8))), let header = read.header
        else { fail("the cluster does not grant a lease or serve a read") }
        (eventLease, revision, watchStart) = (lease.id, header.revision, header.revision)
        responseTimes.reserveCapacity(expectedWrites)
        for client in clients { (client.connection, client.nextConnect) = (nil, 0) }
        if !exchange(until: { clients.allSatisfy { $0.watchedRevision != nil } }) { fail("the watches were not created") }
    }

    func submit(_ write: ObjectWrite) {
        outstanding += 1
        guard let slot = write.slot else { return enqueue(write, expectedRevision: 0) }
        if objects[slot].isBeingWritten { return waiting[slot, default: []].append(write) }
        objects[slot].isBeingWritten = true
        enqueue(write, expectedRevision: objects[slot].revision)
    }

    func compact(to revision: Int64) {
        let call = Call.other(.compact, request: CompactionRequest(revision: revision).encoded()) { [weak self] response in
            if response == nil { self?.statistics.failedCompactions += 1 } else { self?.statistics.compactions += 1 }
        }
        clients[Self.count * KubernetesResource.events.rawValue].unsent.append(call)
    }

    /// Makes a call and waits for it. Nil if it fails or times out.
    func call<Response: WireMessage>(_ method: StorageMethod, _ request: some WireMessage) -> Response? {
        var responses: [Bytes?] = []
        clients[0].unsent.append(.other(method, request: request.encoded()) { responses.append($0) })
        guard exchange(until: { !responses.isEmpty }), let response = responses[0] else { return nil }
        return Self.decode(response) as Response
    }

    /// Returns false if the condition is not met within 30 seconds.
    func exchange(until condition: () -> Bool) -> Bool {
        let deadline = monotonic() + 30_000_000_000
        while !condition() && monotonic() < deadline { _ = exchange(waitMilliseconds: 1) }
        return condition()
    }

    /// Sends what can be sent, and reads once from each connection. Returns whether more input may be waiting.
    func exchange(waitMilliseconds: Int32) -> Bool {
        for (i, client) in clients.enumerated() {
            if client.connection == nil { connect(client) }
            send(from: client)
            let events = POLLIN | (client.connection?.wantsToWrite == true ? POLLOUT : 0)
            polls[i] = pollfd(fd: client.connection?.descriptor ?? -1, events: Int16(events), revents: 0)
        }
        if unsafe poll(&polls, nfds_t(clients.count), waitMilliseconds) < 0 && errno != EINTR { fail("poll: errno \(errno)") }
        var hasMore = false
        for (i, client) in clients.enumerated() {
            guard let connection = client.connection, polls[i].revents != 0 || connection.isBroken else { continue }
            if connection.read() { hasMore = true }
            let now = monotonic()
            for item in connection.watchItems { receive(item, on: client, now: now) }
            connection.watchItems.removeAll(keepingCapacity: true)
            for (call, response) in connection.ended {
                switch call {
                case .other(_, _, let completion): completion(response)
                case .write(let write, _):
                    if let response {
                        receive(response, to: write, now: now)
                    } else {
                        recordFailure(write, isRefused: !connection.isBroken)
                    }
                }
            }
            connection.ended.removeAll(keepingCapacity: true)
            if connection.isBroken { (client.connection, client.endpoint) = (nil, client.endpoint + 1) }
        }
        return hasMore
    }

    // MARK: Requests

    private func connect(_ client: Client) {
        guard monotonic() >= client.nextConnect else { return }
        client.nextConnect = monotonic() + Self.reconnectNanoseconds
        client.connection = StorageConnection(endpoints[client.endpoint % endpoints.count], tls: tls)
        if client.connection == nil { client.endpoint += 1 }
        guard watchStart != nil else { return }
        let prefix = Bytes(client.resource.prefix.utf8)
        let watch = WatchCreateRequest(
            key: prefix, rangeEnd: rangeEnd(ofPrefix: prefix), startRevision: (client.watchedRevision ?? revision) + 1,
            progressNotify: true,
            prevKv: true)
        client.connection?.start(.watch, nil) { WatchRequest(requestUnion: .createRequest(watch)).append(to: &$0) }
    }

    private func enqueue(_ write: ObjectWrite, expectedRevision: Int64) {
        let server = Int(write.identity >> 32) % Self.count
        clients[Self.count * write.resource.rawValue + server].unsent.append(.write(write, expectedRevision: expectedRevision))
    }

    private func send(from client: Client) {
        guard let connection = client.connection else { return }
        repeat {
            while connection.acceptsCall && !client.unsent.isEmpty {
                let call = client.unsent.removeFirst()
                switch call {
                case .other(let method, let request, _): connection.start(method, call) { $0 += request }
                case .write(let write, let expected):
                    corpus.sample(write.resource, identity: write.identity)
                        .render(identity: write.identity, version: UInt64(expected), key: &key, value: &value)
                    if write.action == .createIfMissing {
                        connection.start(.range, call) { RangeRequest(key: key, keysOnly: true).append(to: &$0) }
                    } else {
                        connection.start(.txn, call) { transaction(write, expectedRevision: expected).append(to: &$0) }
                    }
                }
            }
            connection.flush()
        } while connection.acceptsCall && !client.unsent.isEmpty
    }

    private func transaction(_ write: ObjectWrite, expectedRevision: Int64) -> TxnRequest {
        let change: RequestOp.Request =
            write.action == .delete
            ? .requestDeleteRange(DeleteRangeRequest(key: key))
            : .requestPut(PutRequest(key: key, value: value, lease: write.resource == .events ? eventLease : 0))
        return TxnRequest(
            compare: [Compare(result: .equal, target: .mod, key: key, targetUnion: .modRevision(expectedRevision))],
            success: [RequestOp(request: change)], failure: [RequestOp(request: .requestRange(RangeRequest(key: key)))])
    }

    // MARK: Responses

    private func receive(_ bytes: Bytes, to write: ObjectWrite, now: UInt64) {
        if write.action == .createIfMissing {
            if let existing = (Self.decode(bytes) as RangeResponse).kvs.first { return finish(write, revision: existing.modRevision) }
            var creation = write
            creation.action = .put
            return enqueue(creation, expectedRevision: 0)
        }
        let response: TxnResponse = Self.decode(bytes)
        guard let written = response.header?.revision, let result = response.responses.first?.response else {
            fail("a transaction's response is incomplete")
        }
        switch result {
        case .responseRange(let current):
            statistics.conflicts += 1
            return enqueue(write, expectedRevision: current.kvs.first?.modRevision ?? 0)
        // All writes of this pod have failed, so there is no event.
        case .responseDeleteRange(let deletion) where deletion.deleted == 0: break
        default: expectEvent(of: write.resource, revision: written, now: now)
        }
        revision = max(revision, written)
        statistics.writes.add(now - write.due)
        if write.resource == .leases { statistics.leaseWrites.add(now - write.due) }
        if write.action == .put { statistics.valueBytes += corpus.sample(write.resource, identity: write.identity).valueSize }
        finish(write, revision: write.action == .delete ? 0 : written)
    }

    private func expectEvent(of resource: KubernetesResource, revision: Int64, now: UInt64) {
        guard let watchStart else { return }
        guard revision > watchStart else { fail("the revision went back from \(watchStart) to \(revision)") }
        expectedEvents[resource.rawValue] += 1
        while responseTimes.count <= revision - watchStart { responseTimes.append(.max) }
        responseTimes[Int(revision - watchStart)] = now
    }

    private func recordFailure(_ write: ObjectWrite, isRefused: Bool) {
        if isRefused { statistics.refused += 1 } else { statistics.disconnected += 1 }
        if write.resource == .leases { statistics.failedLeaseWrites += 1 }
        // The load needs all objects that are written before it starts.
        if watchStart == nil { enqueue(write, expectedRevision: 0) } else { finish(write, revision: nil) }
    }

    private func finish(_ write: ObjectWrite, revision: Int64?) {
        outstanding -= 1
        guard let slot = write.slot else { return }
        if let revision { objects[slot].revision = revision }
        if var next = waiting.removeValue(forKey: slot) {
            enqueue(next.removeFirst(), expectedRevision: objects[slot].revision)
            if !next.isEmpty { waiting[slot] = next }
        } else {
            objects[slot].isBeingWritten = false
        }
    }

    private func receive(_ item: WatchScanner.Item, on client: Client, now: UInt64) {
        guard let watchStart else { return }
        switch item {
        case .created: client.watchedRevision = client.watchedRevision ?? watchStart
        case .canceled:
            // An API server would list the resource again. This one skips the events, which then count as missing.
            statistics.canceledWatches += 1
            client.watchedRevision = revision
            client.connection?.abandon()
        // The lease of an earlier run has expired.
        case .event(_, isDelete: true) where client.resource == .events: break
        case .event(let revision, _):
            guard revision > client.watchedRevision ?? watchStart else { return statistics.eventsOutOfOrder += 1 }
            client.watchedRevision = revision
            client.events += 1
            let index = Int(revision - watchStart)
            statistics.watchLag.add(index < responseTimes.count ? now - min(now, responseTimes[index]) : 0)
        }
    }

    private static func decode<Message: WireMessage>(_ bytes: Bytes) -> Message {
        do { return try Message(decoding: bytes) } catch { fail("invalid \(Message.self): \(error)") }
    }
}
