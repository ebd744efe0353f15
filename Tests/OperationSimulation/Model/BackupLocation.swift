// A backup target in memory, and the decisions that a backup worker makes about it. Backups have no content, but the production code signs,
// lists, prunes and chooses them.

import AgentProtocol
import Backup
import BackupModel
import BackupTargets
import Crypto
import Host
import IO
import Linux
import Primitives
import Protobuf
import Rules

final class BackupLocation: PrunableTarget {
    let title = "near"
    private(set) var files: [String: [UInt8]] = [:]

    func list(_ prefix: String) -> [StoredObject] {
        files.filter { $0.key.hasPrefix(prefix) }.map { StoredObject(name: $0.key, bytes: Int64($0.value.count)) }
            .sorted { $0.name < $1.name }
    }

    func read(_ name: String, at offset: Int64, count: Int) throws(TargetError) -> [UInt8] {
        guard let bytes = files[name] else { throw TargetError(.missing, title, "\(name) does not exist") }
        return Array(bytes.dropFirst(Int(offset)).prefix(count))
    }

    func write(_ name: String) -> any TargetUpload { Upload { self.files[name] = $0 } }
    func remove(_ name: String) { files[name] = nil }
    func removeUnfinished(_ prefix: String, now: BackupTimestamp) {}

    private final class Upload: TargetUpload {
        private var bytes: [UInt8] = []
        private let store: ([UInt8]) -> Void

        init(_ store: @escaping ([UInt8]) -> Void) { self.store = store }

        func append(_ more: RawSpan) { bytes.append(more) }
        func finish() { store(bytes) }
        func abandon() {}
    }
}

/// The backup worker of one host, with that host's agent certificate and CAs.
struct SimulatedBackupWorker {
    let timeline: BackupTimeline
    private let host: SimulatedHost
    private let credentials: BackupCredentials
    private let archive: BackupArchive

    init(on host: SimulatedHost, timeline id: UInt64, _ location: BackupLocation) throws {
        let files = host.storage.pki
        let trust = BackupTrust(cas: try files.certificates(SimulatedHost.paths.ca))
        self.host = host
        timeline = BackupTimeline(cluster: World.name, id: id)
        credentials = try BackupCredentials(
            agent: files.certificates(SimulatedHost.paths.certificate)[0], agentKey: files.key(SimulatedHost.paths.key), trust: trust)
        archive = BackupArchive(location, trust)
    }

    var listing: BackupListing { get throws { try archive.listing(of: World.name, uid: host.uid) } }

    func backUp(at time: BackupTimestamp) throws {
        try archive.checkIsFree(for: World.name, uid: host.uid)
        let name = BackupName(timeline, revision: time.seconds, taken: time)
        let stored = try PackedFileWriter(archive.target.write(name.snapshot(isEncrypted: false)), to: []).finish()
        var manifest = BackupManifest(
            name, SnapshotSummary(revision: name.revision, compactRevision: 0), stored: stored, snapshot: stored, recipients: [],
            host: host.name)
        manifest.uid = host.uid
        manifest.state = .verified(time)
        try FullBackup(to: [], ownKey: .generate(), credentials, rateBytesMax: 1).write(manifest, archive.target)
    }

    func publishRecord() throws {
        guard let record = host.record, let id = record.membership?.timeline.clusterId else { return }
        host.recordInTarget = try LocalRecord(record.signed.encoded(), timeline: id)?
            .publish(of: timeline, in: archive, uid: host.uid, to: [AgeIdentity.generate().recipient], credentials, mayWrite: true)
        host.writeBackupReport()
    }

    /// Keeps as little as a retention policy can.
    func prune(at time: BackupTimestamp) throws {
        let retention = RetentionPolicy(hourly: 0, daily: 0, monthly: 0, pointInTimeSeconds: 0)
        _ = try BackupPruner.prune(archive, listing.withoutRivals(of: timeline), uid: host.uid, retention, now: time)
    }

    /// What a command would restore that has the cluster's newest record.
    func restoredBackup(knowing record: ClusterRecord) throws -> BackupName? {
        let trust = BackupTrust(cas: archive.trust.cas) {
            record.agents.maySignBackups(serial: Hexadecimal.encode($0.serial), issued: $0.notBefore)
        }
        return try BackupArchive(archive.target, trust).listing(of: World.name, uid: host.uid).bases(of: timeline).last?.name
    }

    /// What a plain restore of this cluster would choose; nil if it is refused.
    func restoredTimeline() throws -> BackupTimeline? {
        let catalog = BackupCatalog()
        catalog.sources = [.init(name: "near", archive, try listing)]
        return (try? catalog.candidates(.newest))?.first?.chain.base.name.timeline
    }
}
