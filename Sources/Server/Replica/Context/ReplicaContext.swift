// The state that the parts of a replica share. Everything else is private to one part.

import Compatibility
import Formats
import Linux
import Primitives
import Raft
import StateMachine
import Telemetry

package typealias LogFieldList = [(String, String)]

package enum ReplicaEvent {
    case log(LogLevel, String, LogFieldList)
    /// A log message that has an ID in the journal.
    case journal(LogLevel, JournalMessage, LogFieldList)
    /// An applied entry has an effect beyond the keys.
    case effect(ApplyResult.SideEffect, Entry)
    case membershipChanged
    /// This member leads, and has applied an entry of its term.
    case leadershipEstablished
    /// A snapshot has replaced the store and the state machine.
    case storeReplaced
    /// The replica accepts no more requests, and those that wait must fail.
    case closed
    case halted(String, needsOperator: Bool)
    /// The member was removed from the cluster, and must stop for good.
    case removed(String)
}

final class ReplicaContext {
    /// A separate object, so that timers and completions can check it without keeping the replica alive.
    final class Lifetime { var isOver = false }

    let settings: ReplicaSettings
    let identity: WALMemberIdentity
    let loop: EventLoop
    let lifetime = Lifetime()
    var raft: RaftNode
    var state: StateMachine
    var store: any ReplicaStore
    var transport: (any ReplicaTransport)?
    var isRemoved = false
    var observers: [(ReplicaEvent) -> Void] = []
    var metrics = MemberMetrics()
    var families: ServerMetrics?

    init(_ settings: ReplicaSettings, _ loop: EventLoop, _ raft: consuming RaftNode, _ state: StateMachine, _ store: any ReplicaStore) {
        invariant(raft.id == state.settings.member, "Raft and the state machine belong to one member")
        identity = WALMemberIdentity(member: state.settings.member, cluster: state.settings.cluster)
        (self.settings, self.loop, self.state, self.store) = (settings, loop, state, store)
        self.raft = raft
    }
}

/// Gives a part access to the context. A part refers only to parts that were created before it, and reaches later ones through events.
package class ReplicaPart {
    final let context: ReplicaContext
    package final let settings: ReplicaSettings
    package final let loop: EventLoop

    init(_ context: ReplicaContext) { (self.context, settings, loop) = (context, context.settings, context.loop) }

    package final var identity: WALMemberIdentity { context.identity }
    package final var state: StateMachine { context.state }
    package final var store: any ReplicaStore { context.store }
    /// Nil until the replica has started, and in single-member tests.
    package final var transport: (any ReplicaTransport)? { context.transport }
    /// The metric families for durations. Plain counts are in `metrics`.
    package final var families: ServerMetrics? { context.families }
    package final var isStopped: Bool { context.lifetime.isOver }
    package final var isRemovedFromCluster: Bool { context.isRemoved }
    package final var isInstalling: Bool { raft.installing != nil }
    package final var hasLeader: Bool { raft.leader != .none }

    /// The etcd compatibility version that this member presents to clients and peers.
    package final var compatibilityVersion: CompatibilityVersion {
        if let level = settings.compatibilityVersion { return level }
        return .automatic(
            cluster: state.membership.version ?? settings.joinedAt, etcdPeers: transport?.etcdPeerVersions ?? [],
            isDowngrading: state.membership.downgrade.isEnabled)
    }
    package final var serverVersion: String { "\(compatibilityVersion.release)" }

    package internal(set) final var raft: RaftNode {
        @inline(__always) _read { yield context.raft }
        @inline(__always) _modify { yield &context.raft }
    }
    package final var metrics: MemberMetrics {
        _read { yield context.metrics }
        _modify { yield &context.metrics }
    }

    final func emit(_ event: ReplicaEvent) { for observer in context.observers { observer(event) } }
    package final func report(_ message: String, _ fields: LogFieldList) { emit(.log(.info, message, fields)) }
    package final func warn(_ message: String, _ fields: LogFieldList) { emit(.log(.warn, message, fields)) }
    package final func journal(_ level: LogLevel, _ message: JournalMessage, _ fields: LogFieldList) {
        emit(.journal(level, message, fields))
    }

    /// Wraps a completion so that it is dropped once the replica has stopped or is gone. It may therefore capture parts as `unowned`.
    final func whileRunning<Value>(_ body: @escaping (Value) -> Void) -> (Value) -> Void {
        { [lifetime = context.lifetime] in if !lifetime.isOver { body($0) } }
    }

    /// Starts a timer that is dropped like a completion of `whileRunning`.
    final func after(_ delay: UInt64, _ body: @escaping () -> Void) {
        loop.schedule(after: delay) { [lifetime = context.lifetime] in if !lifetime.isOver { body() } }
    }

    /// Logs `message` every ten seconds, until `fields` returns nil.
    package final func reportPeriodically(_ message: String, _ fields: @escaping () -> LogFieldList?) {
        let began = loop.now
        func schedule(_ part: ReplicaPart) {
            part.after(10_000_000_000) { [unowned part] in
                guard let current = fields() else { return }
                part.report(message, current + [("elapsed", "\((part.loop.now - began) / 1_000_000_000)s")])
                schedule(part)
            }
        }
        schedule(self)
    }

    /// Stops the replica because it must not acknowledge anything any more. `needsOperator`: a restart does not help.
    package final func halt(_ reason: String, needsOperator: Bool = false) {
        guard !isStopped else { return }
        context.lifetime.isOver = true
        emit(.closed)
        emit(.halted(reason, needsOperator: needsOperator))
    }

    /// Rejects all requests from now on, because peers ignore a removed member and they would never complete.
    final func markRemoved(_ reason: String = "the member has been permanently removed from the cluster", stoppingAfter delay: UInt64 = 0) {
        context.isRemoved = true
        emit(.closed)
        after(delay) { [unowned self] in emit(.removed(reason)) }
    }
}

/// Lets a recurring message be logged at most once per interval.
struct LogInterval {
    private let interval: UInt64
    private var next: UInt64 = 0

    init(_ interval: UInt64) { self.interval = interval }

    mutating func admits(at now: UInt64) -> Bool {
        guard now >= next else { return false }
        next = now + interval
        return true
    }
}
