// The status of a cluster's backups. The backup worker writes it to a file, and the agent reads it for status, health and metrics.

import JSON
import Primitives

package struct BackupReport: Equatable, Sendable {
    package struct Target: Equatable, Sendable {
        package var name: String
        /// The newest verified backup in this target, and its newest backup whether verified or not.
        package var verified: BackupName?
        package var taken: BackupName?
        package var storedBytes: Int64 = 0
        /// The uncompressed size of the verified backup.
        package var snapshotBytes: Int64 = 0
        /// The target has every change up to this revision, which was the newest one at `changesMoment`.
        package var changesRevision: Int64 = 0
        package var changesMoment: BackupTimestamp?
        /// What is wrong with the target; nil when it works.
        package var failure: String?
        /// Why change segments cannot be uploaded to this target; nil if they can.
        package var changesFailure: String?
        package var recordFailure: String?
        /// The target's signed cluster record, if it has grants or revocations that this host's lacks.
        package var keptRecord: [UInt8]?
        /// The directory of another cluster that has this one's identity.
        package var rival: String?
        /// What was found damaged or missing in the target, by the last verification or since.
        package var damage: String?
        /// How many files the last pruning kept because they are not authenticated.
        package var unauthenticatedFiles: Int64 = 0
        /// Whether the newest verified backup contains the CA keys.
        package var hasCAKeys = false
        /// The number of full backups that failed since this process started.
        package var failures: Int64 = 0
        /// The number of the last request that a verified backup has served. Release 0.1 does not report it.
        package var request: Int64? = 0

        package init(name: String) { self.name = name }
    }

    package var cluster: String
    /// When backups were first configured.
    package var since: BackupTimestamp
    package var written: BackupTimestamp
    /// `idle`, or the work in progress.
    package var phase = "idle"
    package var targets: [Target] = []
    package var isEncrypted = true
    /// This host takes the backups; the others only list the targets.
    package var isTaking = false
    /// The newest verified backup in any target.
    package var verified: BackupName? { targets.compactMap(\.verified).max { $0.taken < $1.taken } }

    package init(cluster: String, since: BackupTimestamp, written: BackupTimestamp) {
        self.cluster = cluster
        self.since = since
        self.written = written
    }

    package func health(_ schedule: BackupSchedule, now: BackupTimestamp) -> BackupHealth {
        BackupHealth(schedule, verified: verified?.taken, since: since, now: now, storeBytes: targets.map(\.snapshotBytes).max() ?? 0)
    }

    // MARK: JSON

    package var json: JSONValue {
        .object([
            .init("schemaVersion", .number(1)), .init("cluster", .string(cluster)), .init("since", .string("\(since)")),
            .init("written", .string("\(written)")), .init("phase", .string(phase)), .init("isEncrypted", .bool(isEncrypted)),
            .init("taking", .bool(isTaking)),
            .init("targets", .array(targets.map(\.json))),
        ])
    }

    /// Nil if this is not a report, or has another schema version.
    package init?(_ bytes: [UInt8]) {
        // The kind of error does not matter, because the file is rewritten every few seconds.
        guard let json = try? JSONValue(parsing: bytes) else { return nil }
        self.init(json)
    }

    package init?(_ json: JSONValue) {
        guard json["schemaVersion"]?.int64 == 1, let cluster = json["cluster"]?.string,
            let since = json["since"]?.string.flatMap(BackupTimestamp.parse),
            let written = json["written"]?.string.flatMap(BackupTimestamp.parse)
        else { return nil }
        self.init(cluster: cluster, since: since, written: written)
        phase = json["phase"]?.string ?? ""
        isEncrypted = json["isEncrypted"]?.bool ?? false
        isTaking = json["taking"]?.bool ?? false
        targets = (json["targets"]?.array ?? []).compactMap { Target($0) }
    }
}

extension BackupReport.Target {
    fileprivate var json: JSONValue {
        var members: [JSONValue.Member] = [.init("name", .string(name))]
        if let verified { members.append(.init("verified", .string(verified.manifest))) }
        if let taken { members.append(.init("taken", .string(taken.manifest))) }
        members += [.init("storedBytes", .number(storedBytes)), .init("changesRevision", .number(changesRevision))]
        if snapshotBytes > 0 { members.append(.init("snapshotBytes", .number(snapshotBytes))) }
        if let changesMoment { members.append(.init("changesMoment", .string("\(changesMoment)"))) }
        if let failure { members.append(.init("failure", .string(failure))) }
        if let changesFailure { members.append(.init("changesFailure", .string(changesFailure))) }
        if let recordFailure { members.append(.init("recordFailure", .string(recordFailure))) }
        if let keptRecord { members.append(.init("keptRecord", .string(Base64.encode(keptRecord)))) }
        if let rival { members.append(.init("rival", .string(rival))) }
        if let request { members.append(.init("request", .number(request))) }
        if unauthenticatedFiles > 0 { members.append(.init("unauthenticatedFiles", .number(unauthenticatedFiles))) }
        if let damage { members.append(.init("damage", .string(damage))) }
        members += [.init("hasCAKeys", .bool(hasCAKeys)), .init("failures", .number(failures))]
        return .object(members)
    }

    fileprivate init?(_ json: JSONValue) {
        guard let name = json["name"]?.string else { return nil }
        self.init(name: name)
        request = json["request"]?.int64
        func backup(_ key: String) -> BackupName? {
            guard let text = json[key]?.string, case .manifest(let name) = BackupObjectName(text) else { return nil }
            return name
        }
        (verified, taken) = (backup("verified"), backup("taken"))
        storedBytes = json["storedBytes"]?.int64 ?? 0
        snapshotBytes = json["snapshotBytes"]?.int64 ?? 0
        changesRevision = json["changesRevision"]?.int64 ?? 0
        changesMoment = json["changesMoment"]?.string.flatMap(BackupTimestamp.parse)
        failure = json["failure"]?.string
        changesFailure = json["changesFailure"]?.string
        recordFailure = json["recordFailure"]?.string
        keptRecord = json["keptRecord"]?.string.flatMap { Base64.decode($0.utf8) }
        rival = json["rival"]?.string
        (damage, hasCAKeys) = (json["damage"]?.string, json["hasCAKeys"]?.bool == true)
        unauthenticatedFiles = json["unauthenticatedFiles"]?.int64 ?? 0
        failures = json["failures"]?.int64 ?? 0
    }
}
