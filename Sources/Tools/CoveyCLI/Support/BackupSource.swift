// Where a command finds backups: in the targets of an inventory, or at a location given on the command line.

import Advice
import Backup
import BackupModel
import BackupTargets
import CLI
import Crypto
import IO
import Inventory
import Linux
import Operations
import Primitives
import RecoveryModel
import Rules

struct BackupSource: Sendable {
    struct UsageError: Error, CustomStringConvertible { var description: String }

    let values: OptionValues
    let targets: [TargetSettings]
    /// The name and the UID of the cluster whose backups are wanted; nil for any.
    let cluster: String?
    let uid: String?
    /// The cluster's timeline, according to the last record that this machine has seen.
    private var currentTimeline: BackupTimeline?
    private let trust: BackupTrust
    /// Set when a target has CAs under another key than this machine's.
    let mayLackNewerCAs = AtomicFlag()
    /// Nil unless this machine has the CA keys.
    private var caDirectory: StateDirectory?
    /// Set if the backups are another cluster's, for which this machine has an identity.
    private(set) var otherDirectory: StateDirectory?
    /// A clone has the name of its original.
    private let inventoryName: String?
    /// Nil unless this is an operator's machine and the targets are the inventory's.
    private let agents: AgentPool?

    /// The settings for a location given on the command line; nil when a target's name or nothing was given.
    static func explicitTarget(_ values: OptionValues) -> TargetSettings? {
        guard values.option("target") != nil, let place = TargetSettings.location(values.text("target")) else { return nil }
        return override(TargetSettings(name: "given", place: place), with: values)
    }

    /// The inventory's credentials and CA are files on the hosts, which this machine may not have.
    private static func override(_ target: TargetSettings, with values: OptionValues) -> TargetSettings {
        func given(_ name: String) -> String? { values.option(name) != nil && values.isSet(name) ? values.text(name) : nil }
        var settings = target
        if let file = given("credentials") {
            (settings.usesInstanceProfile, settings.credentials) = file == "instance-profile" ? (true, nil) : (false, file)
        }
        (settings.endpoint, settings.trustedCA) = (given("endpoint") ?? target.endpoint, given("trusted-ca") ?? target.trustedCA)
        settings.region = given("region") ?? target.region
        if values.option("virtual-hosted") != nil, values.bool("virtual-hosted") { settings.addressing = .virtual }
        return settings
    }

    /// `file` may be nil when a location is given on the command line. `excluded` hosts are neither contacted nor believed.
    /// `view` is what the hosts have just reported. `stored` has the verified records from the targets; nil if they are yet to be read.
    init(_ values: OptionValues, _ file: InventoryFile?, excluded: [String] = [], view: ClusterView? = nil, stored: [ClusterRecord]? = [])
        throws
    {
        func given(_ name: String) -> String? { values.option(name) != nil && !values.text(name).isEmpty ? values.text(name) : nil }
        self.values = values
        inventoryName = file?.inventory.name
        let isOtherCluster = given("from-cluster").map { $0 != file?.inventory.uid } ?? false
        cluster = given("cluster") ?? (isOtherCluster ? nil : file?.inventory.name)
        uid = given("from-cluster") ?? (cluster == file?.inventory.name ? file?.inventory.uid : nil)
        let acceptsUnsigned = values.option("accept-unsigned") != nil && values.bool("accept-unsigned")
        var (cas, distrusted, agents) = ([Certificate](), excluded, AgentPool?.none)
        var isListed: (@Sendable (Certificate) -> Bool)?
        if let file, let uid, let directory = try Self.stateDirectory(of: uid, file, in: values.text("state-dir")) {
            let (own, onHost) = (CallerIdentity.toAgents(directory), FileSystem.parent(of: file.path) + "/" + BackupCredentials.fileName)
            let known = try [isOtherCluster ? nil : view?.record, directory.knownRecord()].compactMap { $0?.content }
            let record = known.first
            distrusted += try directory.evictedHosts() + (known + (stored ?? [])).flatMap(\.evicted)
            if isOtherCluster, FileSystem.mayExist(own.certificate) { otherDirectory = directory }
            // An outdated record may lack the host that has taken the latest backups.
            if let stored, !stored.isEmpty || !isOtherCluster && view?.mayLackRecords == false {
                // A target can offer a record of release 0.1, which has no list.
                let lists = (known + stored).map(\.agents).filter { !$0.entries.isEmpty }
                isListed = { agent in
                    lists.isEmpty || lists.contains { $0.maySignBackups(serial: Hexadecimal.encode(agent.serial), issued: agent.notBefore) }
                }
            }
            currentTimeline = record?.activeMembership.map { BackupTimeline(cluster: $0.cluster, id: $0.timeline.clusterId) }
            if ClusterCAs.areOnThisMachine(directory) {
                caDirectory = directory
                cas = try Self.agentCAs(in: directory)
            } else if FileSystem.mayExist(own.trustedCA) {
                cas = try Certificate.load(own.trustedCA) + OperatorCertificateGrant.backupCAs(in: directory)
            } else if FileSystem.isAccessible(onHost) {
                let trust = try BackupCredentials(try FileSystem.read(onHost), source: onHost).trust
                (cas, distrusted) = (trust.cas, distrusted + trust.distrustedHosts)
            }
            cas += try record?.backupCAs(before: cas) ?? []
            if !isOtherCluster, FileSystem.mayExist(own.certificate) {
                agents = AgentPool(uid: uid, file.inventory, GRPCAgentTransport(own))
            }
            agents?.exclude(distrusted)
        }
        trust = BackupTrust(cas: cas, distrustedHosts: distrusted, acceptsUnsigned: acceptsUnsigned, isListed: isListed)
        if let typed = Self.explicitTarget(values) {
            (targets, self.agents) = ([typed], nil)
            return
        }
        let (wanted, known) = (given("target"), file?.inventory.backup?.targets ?? [])
        guard !known.isEmpty else {
            throw UsageError(description: "the inventory has no backup target (spec.backup.targets); specify one: --target LOCATION")
        }
        (targets, self.agents) = (known.filter { wanted == nil || $0.name == wanted }.map { Self.override($0, with: values) }, agents)
        guard targets.isEmpty, let wanted else { return }
        let names = known.map(\.name).joined(separator: ", ")
        throw UsageError(
            description: "\(wanted) is neither a target in the inventory (\(names)) nor a valid location: \(TargetSettings.allowed)")
    }

    /// A restore lists the targets again once it has read the record from them.
    private static let warnings = Mutex<Set<String>>([])

    private static func warn(_ text: String) {
        if warnings.withLock({ $0.insert(text).inserted }) { TerminalOutput.error("! \(text)\n") }
    }

    /// Nil for another cluster than the file's that this machine does not know.
    private static func stateDirectory(of uid: String, _ file: InventoryFile, in base: String) throws -> StateDirectory? {
        if uid == file.inventory.uid { return try StateDirectory(base, of: file.inventory) }
        let names = try FileSystem.namesIfExists(in: base).filter { try FileSystem.status("\(base)/\($0)").isDirectory }
        return try names.map { try StateDirectory(base, cluster: $0, uid: nil) }.first { $0.uid == uid }
    }

    private static func agentCAs(in directory: StateDirectory) throws -> [Certificate] {
        let store = try CAStore(directory.pki, .agent)
        return try Certificate.chain(pem: store.bundle) + store.backupCAs()
    }

    /// Includes the CAs that have been rotated since this machine got its own. Only a record installs them, because a cluster that was
    /// restored from a snapshot file may never have had them.
    private func trust(for target: any BackupTarget) throws -> BackupTrust {
        guard let caDirectory, let cluster = cluster ?? inventoryName, let uid, !(target is HostDirectoryTarget) else { return trust }
        var encrypted: [UInt8] = []
        do throws(TargetError) {
            encrypted = try target.read(BackupObjectName.sharedCAs(of: cluster, uid: uid), at: 0, count: SharedCAs.bytesMax)
        } catch {
            // The listing explains any other failure of the target better.
            if error.kind == .unreachable { throw error }
        }
        let newer = try SharedCAs(caDirectory).newerAgentCAs(in: encrypted)
        if newer == nil, !encrypted.isEmpty {
            mayLackNewerCAs.set()
            Self.warn(
                "\(target.title) has CAs that this machine cannot decrypt. If another machine has rotated them after a compromise, all "
                    + "later data seems missing here: use a newer recovery kit")
        }
        return BackupTrust(
            cas: try trust.cas + Self.agentCAs(in: caDirectory) + (newer ?? []), distrustedHosts: trust.distrustedHosts,
            acceptsUnsigned: trust.acceptsUnsigned, isListed: trust.isListed)
    }

    /// Whether this machine is, or was, one of the hosts that take backups.
    private var isOnHost: Bool { inventoryName.map { FileSystem.mayExist(BackupRunner.directory(of: $0)) } ?? false }

    /// Lists all targets. A directory is looked for on each host, unless this machine has it and cannot be the one that wrote it.
    func catalog() throws -> BackupCatalog {
        let catalog = BackupCatalog()
        catalog.knownTimeline = currentTimeline
        func add(_ name: String, _ open: () throws -> any BackupTarget) {
            do {
                let target = try open()
                let archive = BackupArchive(target, try trust(for: target))
                catalog.sources.append(.init(name: name, archive, try archive.listing(of: cluster, uid: uid)))
            } catch { catalog.failures.append("\(error)") }
        }
        for settings in targets {
            var hangs = false
            if case .directory(let path) = settings.location {
                do throws(TargetError) { try DirectoryTarget(path, name: settings.name).checkResponds() } catch {
                    Self.warn("on this machine, \(error)")
                    hangs = true
                }
            }
            guard case .directory(let path) = settings.location, let cluster, let agents else {
                if case .directory = settings.location, isOnHost, Self.explicitTarget(values) == nil {
                    Self.warn("unless \(settings.name) is a share, other hosts may have newer backups; only an operator can read those")
                }
                add(settings.name) { try BackupTargetFactory.open(settings) }
                continue
            }
            let isHere = !hangs && FileSystem.isAccessible("\(path)/\(cluster)")
            let copies = isHere && !isOnHost ? [] : agents.hosts.map { ($0, HostDirectoryTarget(settings, on: $0, agents)) }
            for (host, copy) in copies { add("\(settings.name)@\(host)") { copy } }
            if isHere {
                add(settings.name) { try BackupTargetFactory.open(settings) }
                catalog.removeCopies(of: settings.name)
            } else if copies.allSatisfy(\.1.isMissing) {
                catalog.failures.append("\(settings.name): no host has the directory \(path); mount it, or apply the inventory")
            }
        }
        for source in catalog.sources {
            for reason in Set(source.listing.rejected.map(\.reason)).sorted() {
                Self.warn("\(source.name): some backups are not authenticated, and are ignored: \(reason)")
            }
        }
        if trust.acceptsUnsigned { Self.warn("signatures are not checked, so the target could have forged these backups") }
        return catalog
    }

    /// A target can delete every trace of a timeline, but not this machine's knowledge of it. Nil if it has a backup.
    func missingTimeline(_ catalog: BackupCatalog) -> String? {
        guard let currentTimeline, catalog.sources.allSatisfy({ $0.listing.bases(of: currentTimeline).isEmpty }) else { return nil }
        return "the cluster's current timeline, \(currentTimeline.short), has no verified backup. If the cluster runs: \(Remedy.backUpNow)"
    }

    func identities() throws -> [AgeIdentity] {
        let path = values.text("identity")
        return path.isEmpty ? [] : try AgeIdentity.load(path)
    }

    func timeline(_ catalog: BackupCatalog) throws -> BackupTimeline? {
        values.isSet("timeline") ? try catalog.timeline(values.text("timeline")) : nil
    }

    /// What the user asked for: a backup by name, or the cluster's state at a time or revision.
    /// Nil for `usually` is the latest full backup.
    func candidates(_ catalog: BackupCatalog, _ word: String?, usually: RestoreChain.RestorePoint?) throws -> [BackupCatalog.Candidate] {
        let clusters = Set(catalog.sources.flatMap(\.listing.allManifests).map { "\($0.name.timeline.cluster) \($0.uid)" }).sorted()
        guard uid != nil || values.isSet("timeline") || clusters.count <= 1 else {
            throw UsageError(
                description:
                    "the target has backups of several clusters: \(clusters.joined(separator: ", ")). Choose one: --from-cluster UID")
        }
        if let other = catalog.sources.flatMap(\.listing.otherClusters).first, catalog.history.entries.isEmpty {
            throw UsageError(
                description: "the target has only backups of another cluster with this name. To use them, add: --from-cluster \(other)")
        }
        for failure in catalog.failures where !catalog.history.entries.isEmpty {
            Self.warn("may have newer data: \(failure)")
        }
        for source in catalog.sources { for problem in source.listing.damage { Self.warn("\(source.name): \(problem)") } }
        if let problem = missingTimeline(catalog) { Self.warn("\(problem)") }
        let (timeline, point) = (try timeline(catalog), try restorePoint())
        if let word, point != nil { throw UsageError(description: "--at and --revision select the backup automatically; omit \(word)") }
        let wanted = try point ?? (word == nil ? usually : nil) ?? .backup(try catalog.find(word ?? "latest", in: timeline))
        let found = try catalog.candidates(wanted, in: timeline, acceptsUnverified: values.bool("accept-unverified"))
        if case .suspect(let why) = found[0].chain.base.state { Self.warn("this backup is suspect: \(why)") }
        if case .moment(let moment) = wanted, case let base = found[0].chain.base,
            let earlier = found[0].source.listing.bases(of: base.name.timeline).first(where: {
                $0.facts.revision < base.facts.revision && $0.taken > moment
            })
        {
            Self.warn(
                "the clocks have been wrong: backup \(earlier.name.short) has a later time than \(base.name.short), but a lower revision. "
                    + "The data may be from after the requested time: check it, or use --revision")
        }
        return found
    }

    /// The files that a restore needs besides the data, from the first candidate that has them intact.
    func operatorFiles(_ candidates: [BackupCatalog.Candidate], _ catalog: BackupCatalog) throws -> (
        candidate: BackupCatalog.Candidate, value: [OperatorBundleFile]
    ) {
        let identities = try identities()
        do throws(ArchiveError) {
            return try catalog.firstIntact(of: candidates, log: { _ in }) { candidate throws(ArchiveError) in
                try candidate.source.archive.operatorFiles(of: candidate.chain.base, with: identities)
            }
        } catch {
            guard error.isDamage else { throw error }
            throw UsageError(
                description: "\(error)\nThe data may be intact. Write it to a file with \(Remedy.fetchBackup(revision: "REVISION")), "
                    + "and then run: \(Remedy.restoreBackup("FILE"))")
        }
    }

    static func progressOnStandardError() -> BackupArchive.Progress {
        var reporter = WaitReporter(since: Clock.monotonic())
        return { if let line = reporter.line($0, at: Clock.monotonic()) { TerminalOutput.error(line + "\n") } }
    }

    /// Writes a snapshot file from the first candidate that is intact.
    func restore(
        _ candidates: [BackupCatalog.Candidate], _ catalog: BackupCatalog, to output: RestoreOutput,
        progress: BackupArchive.Progress = BackupSource.progressOnStandardError()
    ) throws -> (candidate: BackupCatalog.Candidate, value: BackupArchive.Restored) {
        let identities = try identities()
        func restore(notBefore moment: BackupTimestamp?) throws(ArchiveError) -> (BackupCatalog.Candidate, BackupArchive.Restored) {
            try catalog.firstIntact(of: candidates, log: { TerminalOutput.error("! \($0)\n") }) { candidate throws(ArchiveError) in
                var chain = candidate.chain
                if let moment { chain.requiredMoment = moment }
                return try candidate.source.archive.restore(chain, with: identities, to: output, progress: progress)
            }
        }
        // One target may have a gap at a time that another one has recorded.
        let wanted: BackupTimestamp? = if case .moment(let moment)? = candidates.first?.chain.restorePoint { moment } else { nil }
        let result: (candidate: BackupCatalog.Candidate, value: BackupArchive.Restored)
        do throws(ArchiveError) { result = try restore(notBefore: wanted) } catch {
            guard wanted != nil, let closest = error.reach else { throw error }
            result = try restore(notBefore: closest.moment)
        }
        if result.value.isEarlier {
            TerminalOutput.error(
                "! no host was recording changes at the requested time, so the data is that of \(result.value.point.moment)\n")
        }
        if result.value.isClockUnconfirmed {
            Self.warn(
                "the other members could not confirm the backup host's clock around the requested time. If it was wrong, revision "
                    + "\(result.value.point.revision) is from another time: check the data, or use --revision")
        }
        return result
    }

    /// The arguments with which `covey restore` fetches the same data again, even after later changes have been uploaded.
    static func arguments(repeating values: OptionValues, backup: String? = nil, timeline: UInt64, revision: Int64) -> String {
        func isGiven(_ name: String) -> Bool { values.option(name) != nil && values.isSet(name) }
        var words = backup.map { [$0] } ?? (isGiven("at") ? [] : ["--revision", String(revision)])
        words += ["--timeline", ClusterIDText.text(timeline)]
        for name in ["at", "identity", "target", "endpoint", "region", "trusted-ca", "credentials", "from-cluster"] where isGiven(name) {
            words += ["--\(name)", values.text(name)]
        }
        words += ["virtual-hosted", "accept-unsigned", "accept-unverified"].filter { isGiven($0) && values.bool($0) }.map { "--\($0)" }
        words += values.list("exclude").flatMap { ["--exclude", $0] }
        return words.map(ShellQuoting.quoted).joined(separator: " ")
    }

    func withScratchFile<Result>(_ body: (RestoreOutput) throws -> Result) throws -> Result {
        let file = try RestoreOutput(unnamedAt: values.text("scratch") + "/covey-backup-\(Hexadecimal.encode(SecureRandom.bytes(4)))")
        return try withExtendedLifetime(file) { try body(file) }
    }

    private func restorePoint() throws -> RestoreChain.RestorePoint? {
        let (revision, text) = (values.integer("revision"), values.text("at"))
        guard !text.isEmpty else { return values.isSet("revision") ? .revision(revision) : nil }
        guard let moment = BackupTimestamp.parse(text) else {
            throw UsageError(
                description: "\"\(text)\" is not a valid time; include the time zone: 2026-12-18T14:03:20Z, or 2026-12-18T15:03:20+01:00")
        }
        return .moment(moment)
    }
}

extension RecoveryPoint {
    /// Only its age shows that a target is withholding newer data.
    var withAge: String { "\(self) (\(ClusterReport.shortAge(max(0, Int64(Clock.wall() / 1_000_000_000) - moment.seconds))) ago)" }
}

extension CommonOptions {
    static let scratch = Option("scratch", .text, default: "/var/tmp", "Directory with space for a temporary copy of the data.")
    static let backupTimeline = Option(
        "timeline", .text, "The timeline, by its ID in `covey backup ls`. Default: the one that had the data.")
    static let backupLocation = [
        Option(
            "target", .text,
            "Backup target: a name from the inventory, or a location: /DIRECTORY, s3://BUCKET/PREFIX, sftp://USER@HOST/PATH."),
        Option("endpoint", .text, "Address of the S3-compatible store, https://HOST:PORT. Not needed for Amazon S3."),
        Option("region", .text, default: "us-east-1", "The region of the bucket."),
        Option("trusted-ca", .text, "CA bundle that verifies the store's certificate."),
        Option("credentials", .text, "The target's credentials file on this machine, or: instance-profile."),
        Option("virtual-hosted", .bool, "Put the bucket in the host name of --endpoint."),
        Option("from-cluster", .text, "The UID of the cluster that the backup belongs to, if it is not the inventory's."),
        Option("accept-unsigned", .bool, "Do not check signatures, for lack of a recovery kit. The target could have forged the data."),
    ]
    static let backupIdentity = Option(
        "identity", .text, shorthand: "i", "Identity file that decrypts backups, as written by `age-keygen`.")
    static let backupPointInTime = [
        Option("at", .text, "Recover the data as of this point in time, for example 2026-12-18T14:03:20Z."),
        Option("revision", .integer(bits: 64), "Recover the data as of this revision."),
        Option("accept-unverified", .bool, "Accept a backup that no test restore has verified, or whose later revocations cannot be read."),
        backupTimeline,
    ]
}

extension BackupCatalog {
    /// Leaves out the hosts' views of a directory that have no file beyond this machine's view, as those of a share.
    fileprivate func removeCopies(of name: String) {
        guard let own = sources.first(where: { $0.name == name })?.listing.sizes else { return }
        sources.removeAll { $0.name.hasPrefix(name + "@") && $0.listing.sizes.keys.allSatisfy { own[$0] != nil } }
    }
}
