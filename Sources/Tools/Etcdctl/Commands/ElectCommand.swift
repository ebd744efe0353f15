// elect: campaigns in an election and stays leader until it is stopped, or observes the current leader.

import CoveyClient
import EtcdToolSupport
import GRPC
import Primitives
import Protobuf

enum ElectCommand {
    private static let sessionTTL: Int64 = 60

    static func run(_ invocation: CtlInvocation) async throws(ToolError) {
        let words = invocation.arguments
        guard words.count == 1 || words.count == 2 else {
            throw .arguments("elect takes one election name argument and an optional proposal argument")
        }
        let listens = invocation.values.bool("listen")
        if words.count == 1 && !listens { throw .arguments("no proposal argument but -l not set") }
        if words.count == 2 && listens { throw .arguments("proposal given but -l is set") }
        let session = try await CtlSession(invocation)
        if listens {
            try await observe(words[0], session, StopEventMonitor(invocation.signals, nil))
        } else {
            try await campaign(words[0], ArgumentBytesCodec.bytes(of: words[1]), session)
        }
    }

    private static func campaign(_ name: String, _ proposal: Bytes, _ session: CtlSession) async throws(ToolError) {
        let lease = try await orFail { () async throws(ClientError) in
            try await LeaseSession(session.client, ttl: sessionTTL)
        }
        let stop = StopEventMonitor(session.invocation.signals, lease)
        let line = LockQueue(session.client, name: name, lease: lease)
        do throws(ToolError) {
            try await orFail { () async throws(ClientError) in
                _ = try await stop.runUntilStopped { () async throws(ClientError) in try await line.join(value: proposal) }
            }
            let own = try await orFail { () async throws(ClientError) in
                try await session.client.kv.range(RangeRequest(key: line.key))
            }
            try await session.show(.get(own))
            switch await stop.first() {
            case .sessionLost: throw ToolError(.error, "elect: session expired")
            case .signal: try await orFail { () async throws(ClientError) in try await line.leave() }
            }
        } catch {
            await lease.end()
            throw error
        }
        await lease.end()
    }

    // MARK: Observing

    /// Shows each leader, and every new value that it proclaims.
    private static func observe(_ name: String, _ session: CtlSession, _ stop: StopEventMonitor) async throws(ToolError) {
        do throws(ToolError) {
            try await stop.runUntilStopped { () async throws(ToolError) in try await follow(name, session) }
        } catch {
            if stop.reason != nil { return }
            throw error
        }
    }

    private static func follow(_ name: String, _ session: CtlSession) async throws(ToolError) {
        let prefix = ArgumentBytesCodec.bytes(of: name + "/")
        let first = RangeRequest(
            key: prefix, rangeEnd: rangeEnd(ofPrefix: prefix), limit: 1, sortOrder: .ascend, sortTarget: .create)
        while true {
            let found = try await orFail { () async throws(ClientError) in try await session.client.kv.range(first) }
            var revision = found.header?.revision ?? 0
            if let leader = found.kvs.first {
                try await session.show(.get(RangeResponse(header: found.header, kvs: [leader])))
                try await followOne(leader.key, after: revision, session)
                continue
            }
            // There is no leader yet. Wait for the first candidate, then read the range again.
            let arrivals = ReconnectingWatch(
                session.client,
                WatchCreateRequest(
                    key: prefix, rangeEnd: rangeEnd(ofPrefix: prefix), startRevision: revision + 1))
            waiting: while let response = await arrivals.next() {
                if response.canceled || response.compactRevision != 0 { break }
                revision = response.header?.revision ?? revision
                for event in response.events where event.type == .put { break waiting }
            }
            if Task.isCancelled { throw ToolError(.error, "elect: observer lost") }
        }
    }

    /// Returns when the leader's key is deleted.
    private static func followOne(_ key: Bytes, after revision: Int64, _ session: CtlSession) async throws(ToolError) {
        let feed = ReconnectingWatch(session.client, WatchCreateRequest(key: key, startRevision: revision + 1))
        while let response = await feed.next() {
            if response.canceled || response.compactRevision != 0 { return }
            for event in response.events {
                if event.type == .delete { return }
                if let pair = event.kv { try await session.show(.get(RangeResponse(header: response.header, kvs: [pair]))) }
            }
        }
        throw ToolError(.error, "elect: observer lost")
    }
}
