// Simulated clients that each run one operation at a time, on any member, and record the results.

import GRPC
import Primitives
import Protobuf
import Raft
import Replica
import StateMachine

struct SimulatedClients {
    private struct Client {
        var command: RegisterCommand?
        var operation = 0
        /// The value of each key that the client saw last, so that a compare-and-swap can succeed.
        var seen = [UInt64](repeating: 0, count: RegisterCommand.keys)
    }

    private var clients: [Client]
    private var random: SeededRandom
    private var operations: [HistoryOperation] = []
    /// Requests that were refused before they could take effect.
    private var void: Set<Int> = []
    /// A logical clock that orders calls and returns.
    private var moment = 0
    private(set) var completed = 0
    private(set) var finalCompleted: [Int]
    private var isFinal = false

    init(count: Int, random: SeededRandom) {
        clients = [Client](repeating: Client(), count: count)
        finalCompleted = [Int](repeating: 0, count: count)
        self.random = random
    }

    mutating func beginFinal() { isFinal = true }

    /// The next operation and the host to send it to. Nil while another operation is open, or if no host is up.
    mutating func next(_ client: Int, id: UInt64, hosts: [MemberID]) -> (RegisterCommand, MemberID)? {
        guard clients[client].command == nil, !hosts.isEmpty else { return nil }
        let key = Int.random(in: 0..<RegisterCommand.keys, using: &random)
        let operation: RegisterCommand.Operation =
            switch Int.random(in: 0..<10, using: &random) {
            case 0..<4: .read
            case 4..<7: .write(id)
            case 7: .delete
            default: .compareAndSwap(expected: clients[client].seen[key], new: id)
            }
        let command = RegisterCommand(id: id, key: key, operation: operation)
        moment += 1
        clients[client].command = command
        clients[client].operation = operations.count
        operations.append(HistoryOperation(command: command, call: moment, end: nil, outcome: nil))
        return (command, hosts[Int.random(in: 0..<hosts.count, using: &random)])
    }

    /// Whether the client is still waiting for this command.
    func waits(_ client: Int, for command: RegisterCommand) -> Bool { clients[client].command?.id == command.id }

    mutating func finish(_ client: Int, _ outcome: RegisterOutcome, revision: Int64) {
        guard let command = clients[client].command else { return }
        moment += 1
        operations[clients[client].operation].end = moment
        operations[clients[client].operation].outcome = outcome
        operations[clients[client].operation].revision = revision
        let (after, _) = RegisterCommand.perform(command.operation, on: outcome.value)
        clients[client].seen[command.key] = after
        clients[client].command = nil
        completed += 1
        if isFinal { finalCompleted[client] += 1 }
    }

    /// Gives up an operation, whose result stays unknown. A read without a result is ignored.
    mutating func abandon(_ client: Int, neverHappened: Bool) {
        guard let command = clients[client].command else { return }
        if neverHappened || command.operation == .read { void.insert(clients[client].operation) }
        clients[client].command = nil
    }

    /// Once the healed cluster has shown progress, more operations would only slow the simulation down.
    mutating func thinkTime() -> Microseconds {
        Int.random(in: 1_000...25_000, using: &random) * (finalCompleted.contains { $0 < 3 } ? 1 : 15)
    }

    /// The operations that can be checked. Those with unknown results only matter if they have changed something.
    func history(hasChanged: (Bytes) -> Bool) -> [HistoryOperation] {
        operations.enumerated().filter { position, operation in
            !void.contains(position) && (operation.end != nil || hasChanged(operation.command.request.bytes))
        }.map(\.element)
    }
}

extension SimulatedCluster {
    /// Some clients give up while a host is still paused, and see what others did meanwhile.
    private static let timeout: ClosedRange<Microseconds> = 60_000...600_000

    /// The hosts that can serve a client.
    var servingHosts: [MemberID] { hosts.filter { $0.node?.raft.confState.contains($0.id) == true }.map(\.id) }

    func beginOperation(_ client: Int) {
        guard let (command, target) = clients.next(client, id: newID(), hosts: servingHosts) else {
            return schedule(at: now + 20_000) { self.beginOperation(client) }
        }
        schedule(at: now + draw(Self.timeout)) { self.clientReceived(client, command, .failure(EtcdError.timeout)) }
        call(target) { server in
            if command.operation == .read { server.checker?.probeRead() }
            let (method, request) = command.request
            server.call(method, request) { self.clientReceived(client, command, $0) }
        }
    }

    private func clientReceived(_ client: Int, _ command: RegisterCommand, _ response: Result<Bytes, GRPCStatus>) {
        guard clients.waits(client, for: command) else { return }
        switch response {
        case .success(let bytes):
            guard let (outcome, revision) = try? command.outcome(bytes) else {
                fail("the response to \(command) cannot be decoded: \(Hexadecimal.encode(bytes))")
            }
            clients.finish(client, outcome, revision: revision)
        // Any other error promises that the request has changed nothing.
        case .failure(let status): clients.abandon(client, neverHappened: status.code != .unavailable && status != EtcdError.stopped)
        }
        schedule(at: now + clients.thinkTime()) { self.beginOperation(client) }
    }
}
