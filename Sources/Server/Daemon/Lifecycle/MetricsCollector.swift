// Fills the metric families. Calls are counted as they happen; everything else is read when somebody requests the metrics.

import API
import GRPC
import Linux
import MVCC
import Primitives
import Replica
import StateMachine
import Telemetry
import Transport

final class MetricsCollector {
    let metrics: ServerMetrics
    private let server: HTTPServer
    private let configuration: ServerConfiguration
    private let api: UnsafeWeakBox<ClientAPI>
    /// One counter for each method.
    private var started: [Counter] = []
    private var received: [Counter] = []
    private var sent: [Counter] = []
    private var ok: [Counter] = []
    private var labels: [[String]] = []
    private var isStream: [Bool] = []
    private lazy var writer = Worker(name: "metrics")
    private var scrapesWaiting = 0
    /// The number of clients by the CA that issued their certificates: those of the last day, and those connected now.
    var clientCertificates: () -> [String: (recent: Int, open: Int)] = { [:] }
    /// Returns the number of access log records that were dropped.
    var lostAccesses: () -> Int = { 0 }
    var omittedRefusals: () -> Int = { 0 }
    /// Reads the /health counters at scrape time.
    var healthChecks: () -> (successes: UInt64, failures: UInt64) = { (0, 0) }

    init(_ configuration: ServerConfiguration, _ api: ClientAPI, streams: Set<String>, _ logger: Logger) {
        self.configuration = configuration
        self.api = api.weakSelf
        server = api.server
        metrics = ServerMetrics(extensive: configuration.extensiveMetrics)
        for path in server.router.paths {
            let parts = path.split(separator: "/").map(String.init)
            let kind = !streams.contains(path) ? "unary" : MetricsCollector.serverStreams.contains(path) ? "server_stream" : "bidi_stream"
            let list = [parts.count > 1 ? parts[1] : "", parts.first ?? "", kind]
            labels.append(list)
            isStream.append(streams.contains(path))
            started.append(metrics.grpc.startedTotal.child(list))
            received.append(metrics.grpc.msgReceivedTotal.child(list))
            sent.append(metrics.grpc.msgSentTotal.child(list))
            ok.append(metrics.grpc.handledTotal.child(["OK"] + list))
        }
        // Create all counters at zero. Otherwise Prometheus's rate() would miss the first failure.
        for code in 0...GRPCCode.unauthenticated.rawValue {
            for list in labels { _ = metrics.grpc.handledTotal.child([GRPCCode(rawValue: code).name] + list) }
        }
        for code in ["200", "500", "503"] { _ = metrics.scrapes(code) }
        let (handled, labels) = (metrics.grpc.handledTotal, labels)
        server.observeFailure = { method, code in
            guard method >= 0, Int(method) < labels.count else { return }
            handled.child([code.name] + labels[Int(method)]).increment()
        }
        observeDurations(logger)
        api.member.recordDiskDurations(in: metrics)
        if configuration.extensiveMetrics { api.kv.rangeTimes = DurationSampler(every: 1) }
        // Report this member here; the transport reports the other members.
        let own = "\(api.member.identity.member)"
        metrics.network.knownPeers(own, own).set(1.0)
        let families = metrics.server
        ServerMetrics.setInfoLabel(families.version, api.member.serverVersion)
        ServerMetrics.setInfoLabel(families.goVersion, "none")
        families.id(own).set(1.0)
        families.quotaBackendBytes.set(configuration.quotaBytes ?? 0)
        for gate in FeatureGates.known {
            families.featureEnabled(gate.name, gate.stage.rawValue.uppercased()).set(configuration.gates[gate.name])
        }
    }

    /// Times every call, but only with debug logging or extensive metrics, because it costs two clock reads per call.
    private func observeDurations(_ logger: Logger) {
        let children = metrics.grpc.handlingSeconds.map { durations in labels.map { durations.child($0) } }
        let isLogged = logger.isOn(.debug)
        guard children != nil || isLogged else { return }
        let (paths, isStream) = (server.router.paths, isStream)
        server.observeDuration = { method, nanoseconds in
            guard method >= 0, Int(method) < paths.count else { return }
            if let children { children[Int(method)].observe(nanoseconds: nanoseconds) }
            guard isLogged, !isStream[Int(method)] else { return }
            logger.debug(
                "request stats",
                ["time spent": .text(RequestLogFormat.duration(nanoseconds)), "response type": .text(paths[Int(method)])])
        }
    }

    /// How many prefixes are exported for each of two rankings: most bytes written, and fastest growth.
    private static let prefixesShown = 10

    private static let serverStreams: Set<String> = [
        "/etcdserverpb.KV/RangeStream", "/etcdserverpb.Maintenance/Snapshot", "/v3electionpb.Election/Observe",
        "/grpc.health.v1.Health/Watch",
    ]

    /// Renders the metrics in Prometheus text format. Formatting thousands of lines and reading the process statistics takes milliseconds,
    /// so it runs on another thread.
    func render(showsKeys: Bool, _ done: @escaping (String) -> Void) {
        refresh()
        let metrics = metrics
        metrics.scrapesInFlight.add(1)
        let write: @Sendable () -> String = {
            defer {
                metrics.scrapesInFlight.add(-1)
                metrics.scrapes("200").increment()
            }
            return String(decoding: metrics.registry.exposition(withoutLabel: showsKeys ? nil : CoveyMetrics.keyLabel), as: UTF8.self)
        }
        // If too many scrapes are queued, render inline. This uses the scraper's own time slice, and the queue stays bounded.
        guard scrapesWaiting < MetricsCollector.scrapesWaitingMax else { return done(write()) }
        scrapesWaiting += 1
        writer.run(server.loop, write) { [weak self] text in
            guard let self else { return }
            scrapesWaiting -= 1
            done(text)
        }
    }

    private static let scrapesWaitingMax = 8

    /// Counts one check of `/livez` or `/readyz`.
    func checked(_ type: String, _ name: String, _ ok: Bool) {
        metrics.server.healthcheck(type, name).set(ok)
        metrics.server.healthchecksTotal(type, name, ok ? "success" : "error").increment()
    }

    private func refresh() {
        let totals = server.totals()
        for (method, counts) in zip(started.indices, totals.calls) {
            advance(started[method], to: counts.started)
            advance(received[method], to: isStream[method] ? counts.streamReceived : counts.started)
            advance(ok[method], to: counts.succeeded)
            advance(sent[method], to: isStream[method] ? counts.streamSent : counts.succeeded)
        }
        guard let api = api.owner else { return }
        let member = api.member, state = member.state
        let server = metrics.server
        server.hasLeader.set(member.hasLeader)
        server.isLeader.set(member.raft.isLeader)
        server.isLearner.set(member.raft.isLearner)
        advance(server.leaderChangesSeenTotal, to: member.metrics.leaderChanges)
        server.proposalsAppliedTotal.set(state.appliedIndex)
        server.proposalsCommittedTotal.set(member.raft.commitIndex)
        server.proposalsPending.set(member.proposals.count)
        advance(server.proposalsFailedTotal, to: member.metrics.proposalsFailed)
        advance(server.slowApplyTotal, to: member.metrics.slowApplies)
        advance(server.readIndexesFailedTotal, to: member.metrics.readIndexesFailed)
        advance(server.slowReadIndexesTotal, to: member.metrics.slowReadIndexes)
        advance(server.heartbeatSendFailuresTotal, to: member.metrics.lateHeartbeats)
        server.snapshotApplyInProgressTotal.set(member.isInstalling)
        let elsewhere = member.views.servedReads
        let loopReads = elsewhere.reduce(0) { $0 + $1.unary }
        advance(metrics.covey.loopReadsTotal, to: loopReads)
        metrics.covey.loopConnections.set(self.server.offloadedConnections)
        for client in api.clientVersions.counts(with: elsewhere) {
            let version = String(decoding: client.version, as: UTF8.self)
            if client.unary > 0 { advance(server.clientRequestsTotal("unary", version), to: client.unary) }
            if client.streams > 0 { advance(server.clientRequestsTotal("stream", version), to: client.streams) }
        }
        metrics.disk.walWriteBytesTotal.set(member.wal.log.writtenBytes)
        if let version = state.membership.version {
            ServerMetrics.setInfoLabel(metrics.clusterVersion, "\(version.major).\(version.minor)")
        }
        let operations = state.kv.operations
        advance(metrics.mvcc.putTotal, to: operations.puts)
        advance(metrics.mvcc.deleteTotal, to: operations.deletes)
        advance(metrics.mvcc.rangeTotal, to: operations.ranges + loopReads)
        advance(metrics.mvcc.txnTotal, to: operations.transactions)
        advance(metrics.network.clientGrpcReceivedBytesTotal, to: totals.receivedBytes)
        advance(metrics.network.clientGrpcSentBytesTotal, to: totals.sentBytes)
        let health = healthChecks()
        advance(server.healthSuccess, to: health.successes)
        advance(server.healthFailures, to: health.failures)
        metrics.mvcc.dbOpenReadTransactions.set(member.store.lmdb.openReads)
        metrics.mvcc.dbTotalSizeInBytes.set(member.store.allocatedBytes)
        metrics.mvcc.dbTotalSizeInUseInBytes.set(member.store.usedBytes)
        metrics.disk.defragInflight.set(member.metrics.defragmentsUnderWay > 0 ? 1 : 0)
        refreshOwn(member)
        let debugging = metrics.debugging
        debugging.mvccCurrentRevision.set(state.kv.currentRevision)
        debugging.mvccCompactRevision.set(state.kv.compactedRevision)
        debugging.mvccKeysTotal.set(state.kv.keyCount)
        debugging.mvccWatcherTotal.set(member.applier.hub.watcherCount)
        debugging.mvccSlowWatcherTotal.set(member.applier.hub.slowWatcherCount)
        debugging.mvccWatchStreamTotal.set(member.applier.hub.streamCount)
        advance(debugging.mvccRangeTotal, to: operations.ranges + loopReads)
        advance(debugging.mvccDBCompactionKeysTotal, to: operations.compacted)
        debugging.mvccDBCompactionLast.set(member.metrics.lastCompaction)
        debugging.mvccTotalPutSizeInBytes.set(operations.putBytes)
        advance(debugging.mvccEventsTotal, to: member.applier.hub.eventsDelivered)
        advance(debugging.leaseGrantedTotal, to: state.lessor.counts.granted)
        debugging.leaseTtlTotal.set(state.lessor.counts.timesToLive, sum: Double(state.lessor.counts.timesToLiveSum))
        advance(debugging.leaseRevokedTotal, to: state.lessor.counts.revoked)
        advance(debugging.leaseRenewedTotal, to: state.lessor.counts.renewed)
        debugging.authRevision.set(state.auth.revision)
        advance(debugging.serverLeaseExpiredTotal, to: member.metrics.leasesExpired)
        debugging.serverAlarms.remove { _ in true }
        for alarm in state.alarms.list() {
            let type = alarm.type == .nospace ? "NOSPACE" : alarm.type == .corrupt ? "CORRUPT" : "NONE"
            debugging.serverAlarms("\(MemberID(alarm.member))", type).set(1.0)
        }
    }

    private func refreshOwn(_ member: Replica) {
        let own = metrics.covey
        own.loopIterationDurationSeconds.set(member.scheduler.times.counts, sum: Double(member.scheduler.times.sum) / 1e9)
        for (backlog, count) in member.metrics.refusedWrites { advance(own.refusedWritesTotal(backlog.rawValue), to: count) }
        advance(own.refusedAppendsTotal, to: member.metrics.refusedAppends)
        advance(own.droppedForwardedWritesTotal, to: member.metrics.droppedForwardedWrites + member.raft.droppedProposals)
        for cause in StallCause.allCases { advance(own.handoversTotal(cause.rawValue), to: member.metrics.handovers[cause] ?? 0) }
        own.stalled.set(member.stalls.problem != nil)
        own.catchingUp.set(member.catchUp.stage == .behind)
        own.delayedWrites.set(member.proposals.delayedCount)
        own.storeFileBytes.set(member.store.lmdb.fileBytes)
        own.storeDefragmentedBytes.set(member.store.lmdb.defragmentedBytes)
        own.storeWaitingBytes.set(member.store.waitingBytes)
        own.storePinnedBytes.set(member.store.pinnedBytes)
        advance(own.storeCheckedBytesTotal, to: member.metrics.storeCheckedBytes)
        own.storeCheckedTimestampSeconds.set(Double(member.metrics.storeCheckedAt))
        own.entriesWaitingBytes.set(member.raft.waitingBytes)
        advance(own.accessLogLostTotal, to: UInt64(lostAccesses()))
        advance(own.accessLogOmittedRefusalsTotal, to: UInt64(omittedRefusals()))
        own.authEnabled.set(member.state.auth.isEnabled)
        let quotas = Dictionary(member.applier.quotas.quotas.map { (AccessLogKeyEscaping.text($0.prefix), $0) }) { first, _ in first }
        for family in [own.quotaBytes, own.quotaUsedBytes] { family.remove { quotas[$0[0]] == nil } }
        for (prefix, quota) in quotas {
            own.quotaBytes(prefix).set(quota.limit)
            own.quotaUsedBytes(prefix).set(quota.used)
        }
        let activity = member.state.kv.activity.busiest(Self.prefixesShown)
        let busy = Dictionary(activity.map { (AccessLogKeyEscaping.text($0.prefix), $0) }) { first, _ in first }
        for family in [own.prefixWrittenBytes, own.prefixGrowthBytes] { family.remove { busy[$0[0]] == nil } }
        for (prefix, line) in busy {
            own.prefixWrittenBytes(prefix).set(line.written)
            own.prefixGrowthBytes(prefix).set(line.growth)
        }
        let clients = clientCertificates()
        for family in [own.clientCertificates, own.clientCertificatesConnected] { family.remove { clients[$0[0]] == nil } }
        for (ca, count) in clients {
            own.clientCertificates(ca).set(count.recent)
            own.clientCertificatesConnected(ca).set(count.open)
        }
    }

    private func advance(_ counter: Counter, to value: UInt64) {
        if value > counter.value { counter.increment(by: Int(value - counter.value)) }
    }
}
