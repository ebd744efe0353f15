// Where a command finds backups: in the targets of an inventory, or at a location given on the command line.

import Backup
import BackupModel
import BackupTargets
import CLI
import ClusterIO
import Crypto
import Inventory
import Operations
import Primitives

struct BackupSource {
    struct UsageError: Error, CustomStringConvertible { var description: String }

    let values: OptionValues
    let targets: [TargetSettings]
    /// The cluster whose backups are wanted; nil for all clusters.
    let cluster: String?

    /// The settings for a location given on the command line; nil when a target's name or nothing was given.
    static func explicitTarget(_ values: OptionValues) -> TargetSettings? {
        guard let place = TargetSettings.location(values.text("target")) else { return nil }
        var settings = TargetSettings(name: "given", place: place)
        func given(_ name: String) -> String? { values.text(name).isEmpty ? nil : values.text(name) }
        (settings.endpoint, settings.trustedCA, settings.credentials) = (given("endpoint"), given("trusted-ca"), given("credentials"))
        settings.region = values.text("region")
        return settings
    }

    /// `inventory` may be nil when a location is given on the command line.
    init(_ values: OptionValues, _ inventory: Inventory?) throws(UsageError) {
        self.values = values
        cluster = inventory?.name ?? (values.text("cluster").isEmpty ? nil : values.text("cluster"))
        if let typed = Self.explicitTarget(values) {
            targets = [typed]
            return
        }
        let (wanted, known) = (values.text("target"), inventory?.backup?.targets ?? [])
        guard !known.isEmpty else {
            throw UsageError(description: "the inventory has no backup target (spec.backup.targets); specify one: --target LOCATION")
        }
        targets = wanted.isEmpty ? known : known.filter { $0.name == wanted }
        guard !targets.isEmpty else {
            let names = known.map(\.name).joined(separator: ", ")
            throw UsageError(
                description: "\(wanted) is neither a target in the inventory (\(names)) nor a valid location: \(TargetSettings.allowed)")
        }
    }

    /// Opens the first target that is reachable and has backups.
    func open() throws -> (BackupArchive, BackupArchive.Contents) {
        var last: any Error = UsageError(description: "no backup target is configured")
        for settings in targets {
            do {
                let archive = BackupArchive(try BackupTargetFactory.open(settings))
                let contents = try archive.contents(of: cluster)
                if !contents.manifests.isEmpty { return (archive, contents) }
                last = UsageError(description: "\(archive.target.title) has no backups" + (cluster.map { " of \($0)" } ?? ""))
            } catch {
                if targets.count > 1 { TerminalOutput.error("\(error)\n") }
                last = error
            }
        }
        throw last
    }

    func identities() throws -> [AgeIdentity] {
        let path = values.text("identity")
        return path.isEmpty ? [] : try AgeIdentity.load(path)
    }

    /// What the user asked for: a backup by name, or the cluster's state at a time or revision. `usually` supplies the default.
    func chain(
        _ contents: BackupArchive.Contents, _ word: String?, usually: (BackupArchive.Contents) throws -> RestoreChain
    ) throws -> RestoreChain {
        let acceptsUnverified = values.bool("accept-unverified")
        guard let restorePoint = try restorePoint() else {
            guard let word else { return try usually(contents) }
            return try contents.chain(.backup(try contents.find(word).name))
        }
        if let word { throw UsageError(description: "--at and --revision select the backup automatically; omit \(word)") }
        return try contents.chain(restorePoint, acceptsUnverified: acceptsUnverified)
    }

    private func restorePoint() throws -> RestoreChain.RestorePoint? {
        let (revision, text) = (values.integer("revision"), values.text("at"))
        guard !text.isEmpty else { return revision > 0 ? .revision(revision) : nil }
        guard let moment = BackupTimestamp.parse(text) else {
            throw UsageError(
                description: "\"\(text)\" is not a valid time; include the time zone: 2026-12-18T14:03:20Z, or 2026-12-18T15:03:20+01:00")
        }
        return .moment(moment)
    }
}

extension CommonOptions {
    static let backupLocation = [
        Option(
            "target", .text,
            "Backup target: a name from the inventory, or a location: /DIRECTORY, s3://BUCKET/PREFIX, sftp://USER@HOST/PATH."),
        Option("endpoint", .text, "Address of the S3-compatible store, https://HOST:PORT. Not needed for Amazon S3."),
        Option("region", .text, default: "us-east-1", "The region of the bucket."),
        Option("trusted-ca", .text, "CA bundle that verifies the store's certificate."),
        Option("credentials", .text, "Credentials file, when --target is a location."),
    ]
    static let backupIdentity = Option(
        "identity", .text, shorthand: "i", "Identity file that decrypts backups, as written by `age-keygen`.")
    static let backupPointInTime = [
        Option("at", .text, "Recover the data as of this point in time, for example 2026-12-18T14:03:20Z."),
        Option("revision", .integer(bits: 64), "Recover the data as of this revision."),
        Option("accept-unverified", .bool, "Accept a backup that has not been verified by a test restore."),
    ]
}
