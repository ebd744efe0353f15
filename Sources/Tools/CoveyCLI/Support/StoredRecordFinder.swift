// Finds the newest cluster record in the backup targets, so that restoring earlier data gives nobody their access back (ADR 50).

import Advice
import AgentProtocol
import Backup
import BackupModel
import CLI
import Crypto
import IO
import Inventory
import Operations
import Protobuf
import Rules

struct StoredRecordFinder {
    struct Result {
        var newest: ClusterRecord
        /// Every valid record that was read; none if a newer one may be encrypted to another key.
        var all: [ClusterRecord]
        /// False if a target has a record that may be newer, and cannot be read or verified.
        var isLatest: Bool
    }

    static let waiver = "give the later revocations up by adding: --accept-unverified"

    private let command: ClusterCommand
    private let catalog: BackupCatalog
    private let identities: [AgeIdentity]
    private let uid: String?
    /// Nil if this machine gets its CAs from the same backup, so that they cannot vouch for it.
    private var signatures: CertificateSignatures?
    /// What the hosts have reported to this command.
    private let view: ClusterView?

    init(_ command: ClusterCommand, _ catalog: BackupCatalog, _ identities: [AgeIdentity], verifying: Bool, view: ClusterView?) throws {
        self.command = command
        self.catalog = catalog
        self.view = view
        self.identities = identities
        uid = command.inventory.uid
        guard verifying else { return }
        ClusterCAs.renewOperator(command.directory, command.inventory)
        signatures = try Self.signatures(in: command.directory, catalog)
    }

    /// For the backups of another cluster, whose state is in `directory`.
    init(_ command: ClusterCommand, _ catalog: BackupCatalog, _ identities: [AgeIdentity], ofOther directory: StateDirectory) throws {
        self.command = command
        self.catalog = catalog
        self.identities = identities
        view = nil
        uid = directory.uid
        signatures = try Self.signatures(in: directory, catalog)
    }

    /// Any CA that vouches for a backup must also vouch for the record that may evict its signer.
    private static func signatures(in directory: StateDirectory, _ catalog: BackupCatalog) throws -> CertificateSignatures {
        try CertificateSignatures(CallerIdentity.toAgents(directory), formerCAs: catalog.sources.flatMap(\.archive.trust.cas))
    }

    /// Looks at the backup that is restored, and at the last timeline that continues it. With `needsLatest`, it is an error if a newer
    /// record may be there than the one that is found.
    func newest(startingAt used: BackupCatalog.Candidate, needsLatest: Bool) throws -> Result? {
        var lacksKey = false
        var unreadable: String?
        var newest: VerifiedRecord?
        var all: [ClusterRecord] = []
        func consider(_ name: String, isPublished: Bool = false, _ read: () throws -> [UInt8]?) {
            do {
                guard let bytes = try read(), let record = try verify(bytes, after: newest) else { return }
                all.append(record.content)
                if newest.map({ record.content.order(relativeTo: $0.content) != .older }) ?? true { newest = record }
            } catch {
                if case .decryption? = error as? ArchiveError { lacksKey = true }
                // A backup's own record may be from before a compromise, whereas the published one is always the last.
                if isPublished { unreadable = name }
                ProgressLog(command.inventory).log("! the cluster record in \(name) is ignored, with its revocations: \(error)")
            }
        }

        let base = used.chain.base
        consider(base.name.short) { try record(in: base, used.source) }
        let rivals = catalog.activity.rivals(of: base.name.timeline)
        let history = TimelineHistory(catalog.sources.flatMap(\.listing.manifests).filter { $0.uid == base.uid }).entries.map(\.timeline)
        let timeline = history.last { !rivals.contains($0) } ?? base.name.timeline
        for source in catalog.sources {
            if let last = source.listing.bases(of: timeline).last, last.name != base.name {
                consider(last.name.short) { try record(in: last, source) }
            }
            consider(source.name, isPublished: true) { try PublishedRecord.read(of: timeline, in: source.archive, with: identities) }
        }
        if needsLatest, lacksKey {
            throw OperationError(
                .refused,
                text: "the backup key was replaced, and the latest revocations need the other one. Put both keys into the file that -i "
                    + "names.\nOnly if that key is lost, \(Self.waiver)")
        }
        if needsLatest, let unreadable {
            let other = catalog.sources.count > 1 ? "If that target has only missed the latest uploads, name another: --target NAME\n" : ""
            throw OperationError(
                .refused,
                text: "the latest cluster record in \(unreadable) cannot be verified, and may end somebody's access. If the CAs were "
                    + "replaced, use a newer grant or recovery kit: \(Remedy.importRecoveryKit())\n\(other)"
                    + "Only if there is none, or the record is damaged or forged, \(Self.waiver)")
        }
        guard let newest else { return nil }
        warnIfUnconfirmed(newest)
        var content = newest.content
        // After a rollback of all hosts, the newest record can lack revocations.
        UndoneAccessChanges(in: content, accordingTo: all).apply(to: &content, now: ClusterCAs.wallSeconds)
        return Result(newest: content, all: lacksKey ? [] : all, isLatest: !lacksKey && unreadable == nil)
    }

    /// For a recovery whose data does not come with a record. Its plan says so if this finds nothing.
    static func record(missedBy view: ClusterView, _ command: ClusterCommand) async -> Result? {
        guard view.mayLackRecords, let backup = command.inventory.backup, backup.recipients.isEmpty || command.values.isSet("identity")
        else { return nil }
        let timeline = view.ledger.map { BackupTimeline(cluster: $0.cluster, id: $0.timeline.clusterId) }
        return await runBlocking {
            do {
                let source = try BackupSource(command.values, command.file, excluded: command.values.list("exclude"), view: view)
                let catalog = try source.catalog()
                let finder = try StoredRecordFinder(command, catalog, try source.identities(), verifying: true, view: view)
                let found = try finder.newest(startingAt: catalog.candidates(.newest, in: timeline)[0], needsLatest: false)
                return found?.isLatest == true ? found : nil
            } catch {
                ProgressLog(command.inventory).log("! the cluster record in the backup targets cannot be read: \(error)")
                return nil
            }
        }
    }

    /// Without the hosts, nothing shows whether a record was signed before its signer's certificate expired.
    private func warnIfUnconfirmed(_ record: VerifiedRecord) {
        guard let signatures,
            let signer = RecordVerifier(uid: record.uid, scheme: signatures, known: view?.record).expiredSigner(of: record),
            view?.record.map({ record.content.order(relativeTo: $0.content) != .older }) ?? true
        else { return }
        ProgressLog(command.inventory).log(
            "! the cluster record in the targets was signed by \(signer), whose certificate has expired since, and no host confirms it. "
                + "That is normal after a long time without changes, but a compromised host with that key could have forged it. "
                + "Compare any inventory from it with your own, and afterwards check: \(Remedy.show(.operators))")
    }

    private func record(in backup: BackupManifest, _ source: BackupCatalog.Source) throws -> [UInt8]? {
        try source.archive.operatorFiles(of: backup, with: identities).first { $0.name == OperatorBundleFile.record }?.bytes
    }

    /// Nil for an outdated record of a former operator, whose decisions the hosts' record includes.
    private func verify(_ bytes: [UInt8], after earlier: VerifiedRecord?) throws -> VerifiedRecord? {
        let signed = try AgentPB.SignedRecord(decoding: bytes)
        guard let signatures else { return try VerifiedRecord(stored: signed) }
        let record = try RecordVerifier(uid: try uid ?? command.uid, scheme: signatures, known: earlier).verify(signed)
        guard let view, let known = view.record else { return record }
        let verifier = RecordVerifier(uid: known.uid, scheme: signatures, known: known)
        guard verifier.mayBeOfFormerOperator(published: record, isKnownCurrent: view.hasRecordsOfMajority) else { return record }
        if record.content.order(relativeTo: known.content) == .older { return nil }
        throw OperationError(text: "it is signed with a revoked or expired key, and the hosts do not have it. A host may have forged it")
    }
}
