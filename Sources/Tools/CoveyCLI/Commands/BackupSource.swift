// Where a command looks for backups: in the targets of an inventory, or in a target given on the command line, for the case that
// nothing else is left.

import Backup
import BackupModel
import BackupTargets
import CLI
import Crypto
import Inventory
import Operations
import Primitives

struct BackupSource {
    struct Unclear: Error, CustomStringConvertible { var description: String }

    let values: OptionValues
    let targets: [TargetSettings]
    /// The cluster whose backups are wanted; nil for all clusters.
    let cluster: String?

    /// The settings for a place given on the command line; nil when a target's name or nothing was given.
    static func typed(_ values: OptionValues) -> TargetSettings? {
        guard let place = TargetSettings.place(values.text("target")) else { return nil }
        var settings = TargetSettings(name: "given", place: place)
        func given(_ name: String) -> String? { values.text(name).isEmpty ? nil : values.text(name) }
        (settings.endpoint, settings.trustedCA, settings.credentials) = (given("endpoint"), given("trusted-ca"), given("credentials"))
        settings.region = values.text("region")
        return settings
    }

    /// `inventory` may be nil when a place is given on the command line.
    init(_ values: OptionValues, _ inventory: Inventory?) throws(Unclear) {
        self.values = values
        cluster = inventory?.name ?? (values.text("cluster").isEmpty ? nil : values.text("cluster"))
        if let typed = Self.typed(values) {
            targets = [typed]
            return
        }
        let (wanted, known) = (values.text("target"), inventory?.backup?.targets ?? [])
        guard !known.isEmpty else {
            throw Unclear(description: "the inventory names no target (spec.backup.targets); give one: --target PLACE")
        }
        targets = wanted.isEmpty ? known : known.filter { $0.name == wanted }
        guard !targets.isEmpty else {
            let names = known.map(\.name).joined(separator: ", ")
            throw Unclear(description: "\(wanted) is neither a target of the inventory (\(names)) nor a place: \(TargetSettings.allowed)")
        }
    }

    /// Opens the first target that answers and has backups.
    func open() throws -> (BackupArchive, BackupArchive.Contents) {
        var last: any Error = Unclear(description: "there is no target")
        for settings in targets {
            do {
                let archive = BackupArchive(try Targets.open(settings))
                let contents = try archive.contents(of: cluster)
                if !contents.manifests.isEmpty { return (archive, contents) }
                last = Unclear(description: "\(archive.target.title) has no backups" + (cluster.map { " of \($0)" } ?? ""))
            } catch {
                if targets.count > 1 { Output.error("\(error)\n") }
                last = error
            }
        }
        throw last
    }

    func identities() throws -> [AgeIdentity] {
        let path = values.text("identity")
        return path.isEmpty ? [] : try AgeIdentity.load(path)
    }

    /// What the user asked for: a backup by name, or the cluster's state at a time or revision. `usually` decides when nothing was
    /// asked for.
    func chain(
        _ contents: BackupArchive.Contents, _ word: String?, usually: (BackupArchive.Contents) throws -> RestoreChain
    ) throws -> RestoreChain {
        let acceptsUnverified = values.bool("accept-unverified")
        guard let wish = try wish() else {
            guard let word else { return try usually(contents) }
            return try contents.chain(.backup(try contents.find(word).name))
        }
        if let word { throw Unclear(description: "--at and --revision choose the backup themselves; leave \(word) out") }
        return try contents.chain(wish, acceptsUnverified: acceptsUnverified)
    }

    private func wish() throws -> RestoreChain.Wish? {
        let (revision, text) = (values.integer("revision"), values.text("at"))
        guard !text.isEmpty else { return revision > 0 ? .revision(revision) : nil }
        guard let moment = Moment.parse(text) else {
            throw Unclear(
                description: "\"\(text)\" is not a time; write it with its zone: 2026-12-18T14:03:20Z, or 2026-12-18T15:03:20+01:00")
        }
        return .moment(moment)
    }
}

extension Options {
    static let backupPlace = [
        Option(
            "target", .text, "The target: its name in the inventory, or a place: /FOLDER, s3://BUCKET/PREFIX, sftp://USER@HOST/PATH."),
        Option("endpoint", .text, "Address of the S3-compatible store, https://HOST:PORT. Not needed for Amazon's."),
        Option("region", .text, default: "us-east-1", "The region of the bucket."),
        Option("trusted-ca", .text, "File with the authorities that the store's certificate is checked against."),
        Option("credentials", .text, "File with the credentials, when --target is a place."),
    ]
    static let backupIdentity = Option(
        "identity", .text, shorthand: "i", "File with the private key that opens backups, as `age-keygen` writes it.")
    static let backupMoment = [
        Option("at", .text, "The data as it was at this time, for example 2026-12-18T14:03:20Z."),
        Option("revision", .integer(bits: 64), "The data as it was at this revision."),
        Option("accept-unverified", .bool, "Accept a backup that no trial restore has proven yet."),
    ]
}
