// lock: acquires the lock, then holds it until it is stopped, or for as long as a given command runs.

import CoveyClient
import EtcdToolSupport
import GRPC
import Linux
import Primitives
import Protobuf

enum LockCommand {
    static func run(_ invocation: CtlInvocation) async throws(ToolError) {
        guard let name = invocation.arguments.first else {
            throw .arguments("lock takes a lock name argument and an optional command to execute")
        }
        let session = try await CtlSession(invocation)
        let ttl = invocation.values.integer("ttl")
        let lease = try await orFail { () async throws(ClientError) in
            try await LeaseSession(session.client, ttl: ttl > 0 ? ttl : 60)
        }
        let stop = StopEventMonitor(invocation.signals, lease)
        let line = LockQueue(session.client, name: name, lease: lease)
        let place = try await orFail { () async throws(ClientError) in
            try await stop.runUntilStopped { () async throws(ClientError) in try await line.join(value: []) }
        }
        let command = Array(invocation.arguments.dropFirst())
        do throws(ToolError) {
            if command.isEmpty {
                try await hold(line, stop, session)
            } else {
                try await use(command, line, place, stop, session)
            }
        } catch {
            await lease.end()
            throw error
        }
        await lease.end()
    }

    private static func hold(
        _ line: LockQueue, _ stop: StopEventMonitor, _ session: CtlSession
    ) async throws(ToolError) {
        let own = try await orFail { () async throws(ClientError) in
            try await session.client.kv.range(RangeRequest(key: line.key))
        }
        guard !own.kvs.isEmpty else { throw ToolError(.error, "lock lost on init") }
        try await session.show(.get(own))
        switch await stop.first() {
        case .sessionLost: throw ToolError(.error, "session expired")
        case .signal: try await orFail { () async throws(ClientError) in try await line.leave() }
        }
    }

    /// Holds the lock while the command runs, and exits with the command's exit code.
    private static func use(
        _ command: [String], _ line: LockQueue, _ place: LockQueue.AcquiredLock, _ stop: StopEventMonitor, _ session: CtlSession
    ) async throws(ToolError) {
        let environment =
            ["ETCD_LOCK_KEY=\(ArgumentBytesCodec.text(of: line.key))", "ETCD_LOCK_REV=\(place.header.revision)"]
            + ChildProcess.environment
        let result = await ChildCommandRunner.run(command, environment: environment)
        // Like etcdctl, this neither stops the command nor changes its exit code.
        if case .sessionLost? = stop.reason { session.console.warn("the lock was lost while the command was running", []) }
        try await orFail { () async throws(ClientError) in try await line.leave() }
        guard let reason = ChildCommandRunner.failureMessage(result, command) else { return }
        switch result {
        case .success(.exited(let code)): throw ToolError(code: code, reason)
        case .success(.killed): throw ToolError(code: 255, reason)
        case .failure: throw ToolError(.error, reason)
        }
    }
}
