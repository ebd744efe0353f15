// Lets elections and locks make the same requests as clients, from inside the server.

import GRPC
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine

final class InProcessClient {
    let member: Replica
    let watches: WatchService
    private let methods: MethodTable
    private let leases: LeaseService

    init(member: Replica, watches: WatchService, methods: MethodTable, leases: LeaseService) {
        self.member = member
        self.watches = watches
        self.methods = methods
        self.leases = leases
    }

    private var state: StateMachine { member.state }

    /// Identifies the caller of an election or a lock before anything is done. Like every call that names a lease, this renews the
    /// lease, if the caller may do so.
    func begin(_ caller: Caller, lease: Int64) throws(GRPCStatus) -> Caller {
        do throws(GRPCStatus) {
            let caller = try state.loggingIn(caller)
            leases.renewIfPermitted(LeaseID(lease), try state.identify(caller))
            return caller
        } catch { throw Self.asUnknown(error) }
    }

    /// Replaces the status code with Unknown, which is the code of all election and lock errors.
    static func asUnknown(_ status: GRPCStatus) -> GRPCStatus { GRPCStatus(.unknown, status.message) }

    /// Calls a unary method as `caller`, and returns the decoded response or the error.
    func call<Request: WireMessage, Response: WireMessage>(
        _ method: String, _ request: Request, _ caller: Caller, _ type: Response.Type, outlivesCaller: Bool = false,
        _ done: @escaping (Result<Response, GRPCStatus>) -> Void
    ) {
        guard let serve = methods.unary[method] else { unreachable("no method \(method)") }
        let bytes = request.encoded()
        let reply = Reply.body { result in
            switch result {
            case .failure(let status): done(.failure(status))
            case .success(let reply):
                guard let response = try? Response(decoding: reply) else { unreachable("the response of \(method) cannot be decoded") }
                done(.success(response))
            }
        }
        serve(caller, bytes.rawSpan, outlivesCaller ? reply : reply.bound(to: caller))
    }

    /// Passes `lease` to `done`. If it is 0, grants a new lease with a TTL of 60 seconds instead.
    func leaseOrNew(_ lease: Int64, _ caller: Caller, _ done: @escaping (Result<Int64, GRPCStatus>) -> Void) {
        guard lease == 0 else { return done(.success(lease)) }
        var grant = LeaseGrantRequest()
        grant.ttl = 60
        call("/etcdserverpb.Lease/LeaseGrant", grant, caller, LeaseGrantResponse.self) { done($0.map(\.id)) }
    }
}

/// Receives a watch stream inside the server. Messages are decoded and delivered on the next loop iteration.
final class InProcessWatch: StreamOutlet {
    private let client: InProcessClient
    private var stream: WatchStream?
    private let onResponse: (WatchResponse) -> Void
    private(set) var isClosed = false
    /// A chunked message that is being reassembled, and the number of bytes still missing.
    private var partialMessage: (bytes: Bytes, rest: Int) = ([], 0)

    init(_ client: InProcessClient, _ caller: Caller, _ create: WatchCreateRequest, _ take: @escaping (WatchResponse) -> Void) {
        self.client = client
        self.onResponse = take
        let stream = WatchStream(client.watches, caller, self)
        self.stream = stream
        stream.message(WatchRequest(requestUnion: .createRequest(create)).encoded().rawSpan)
    }

    func send(_ encode: (inout Bytes) -> Void) -> Int? {
        var bytes: Bytes = []
        encode(&bytes)
        guard let response = try? WatchResponse(decoding: bytes) else { unreachable("a watch response cannot be decoded") }
        // Deferred to the next loop iteration, because the watch hub is not reentrant.
        client.member.loop.schedule(after: 0) { [weak self] in
            if let self, !isClosed { onResponse(response) }
        }
        return 0
    }

    func begin(rest: Int, _ encode: (inout Bytes) -> Void) {
        partialMessage = ([], rest)
        encode(&partialMessage.bytes)
        sendIfWhole()
    }

    func sendRemainder(_ part: RawSpan) {
        partialMessage.bytes.append(part)
        partialMessage.rest -= part.byteCount
        sendIfWhole()
    }

    private func sendIfWhole() { if partialMessage.rest == 0 { _ = send { swap(&$0, &partialMessage.bytes) } } }

    func finish(_ status: GRPCStatus) { _ = send { WatchResponse(canceled: true, cancelReason: status.message).append(to: &$0) } }
    func notifyWritable() { client.member.loop.schedule(after: 0) { [weak self] in self?.stream?.writable() } }
    var connection: Int32 { -1 }
    var queuedBytes: Int { 0 }

    func close() {
        guard !isClosed else { return }
        isClosed = true
        stream?.cancelled()
        stream = nil
    }
}

/// Calls back once, when a key is deleted or can no longer be watched. In the second case the caller's next request returns the error.
final class DeletionWatch {
    private var watch: InProcessWatch?

    init(_ client: InProcessClient, _ caller: Caller, key: Bytes, from revision: Int64, _ deleted: @escaping () -> Void) {
        var create = WatchCreateRequest()
        create.key = key
        create.startRevision = revision
        create.filters = [.noput]
        watch = InProcessWatch(client, caller, create) { [weak self] response in
            guard let self, watch != nil, !response.events.isEmpty || response.canceled else { return }
            close()
            deleted()
        }
    }

    func close() {
        watch?.close()
        watch = nil
    }
}
