// The backup settings of an inventory: targets, schedule, encryption recipients and retention.

import BackupModel
import CLI

package struct BackupSettings: Sendable, Equatable {
    package var targets: [TargetSettings]
    /// The public keys (`age1...`) to which backups are encrypted. Without any, anyone who can read the target can read the backups.
    package var recipients: [String]
    /// Those to which the CA keys are encrypted, in backups and recovery kits.
    package var caRecipients: [String]
    package var schedule: BackupSchedule
    /// The interval between change segments; 0 if continuous backup is off.
    package var changesSeconds: Int64
    package var rateBytesMax: Int64
    package var retention: RetentionPolicy

    /// Reads the settings, which the schema has already validated. Nil if no target is configured.
    init?(_ spec: ResolvedSetting) {
        targets = (spec.find("backup.targets")?.members ?? []).compactMap { TargetSettings(name: $0.name, $0.value) }
        guard !targets.isEmpty, let schedule = try? BackupSchedule(spec.text("backup.schedule")) else { return nil }
        self.schedule = schedule
        recipients = spec.texts("backup.encryptTo")
        caRecipients = spec.texts("backup.encryptCAsTo").isEmpty ? recipients : spec.texts("backup.encryptCAsTo")
        changesSeconds = spec.integer("backup.changes") / GoDuration.second
        rateBytesMax = spec.integer("backup.rate")
        retention = RetentionPolicy(
            hourly: Int(spec.integer("backup.retention.hourly")), daily: Int(spec.integer("backup.retention.daily")),
            monthly: Int(spec.integer("backup.retention.monthly")),
            pointInTimeSeconds: spec.integer("backup.retention.pointInTime") / GoDuration.second)
        // The changes between two full backups are merged into one file.
        if let first = schedule.next(after: 0), let second = schedule.next(after: first) {
            retention.pauseSecondsMax = max(retention.pauseSecondsMax, second - first)
        }
    }
}

extension TargetSettings {
    fileprivate init?(name: String, _ value: ResolvedSetting) {
        guard let place = Self.location(value.text("url")) else { return nil }
        self.init(name: name, place: place)
        endpoint = value.textIfAny("endpoint")
        region = value.text("region")
        trustedCA = value.textIfAny("trustedCA")
        objectLockSeconds = value.integer("objectLock") / GoDuration.second
        (credentials, usesInstanceProfile) = (value.textIfAny("credentials"), value.flag("instanceProfile"))
        (addressing, proxy) = (Addressing(rawValue: value.text("addressing")) ?? .auto, value.textIfAny("proxy"))
        (serverSideEncryption, kmsKey) = (value.textIfAny("serverSideEncryption"), value.textIfAny("kmsKey"))
    }
}

extension Inventory {
    func backupChecks() -> [InventoryProblem] {
        let path = "spec.backup"
        func isGiven(_ key: String) -> SourcePosition? { resolved.find("\(path).\(key)")?.place }
        guard let backup else {
            return ["encryptTo", "encryptCAsTo", "schedule", "changes", "rate"].compactMap { key in
                isGiven(key).map {
                    InventoryProblem(
                        .warning, at: $0, "\(path).\(key)", "has no effect: there is no target", remedy: "add one: spec.backup.targets")
                }
            }
        }
        var found: [InventoryProblem] = []
        if backup.recipients.isEmpty, let place = isGiven("targets") {
            found.append(
                InventoryProblem(
                    .warning, at: place, "\(path).targets", "backups are not encrypted: anybody who can read a target can read the cluster",
                    remedy: "add public keys: spec.backup.encryptTo"))
        }
        if backup.changesSeconds == 0 && resolved.integer("\(path).changes") > 0, let place = isGiven("changes") {
            found.append(InventoryProblem(at: place, "\(path).changes", "is less than a second", remedy: "at least 1s, or 0s for never"))
        }
        for target in backup.targets {
            if case .s3 = target.location {
                let conflicts = [
                    ("kmsKey", target.serverSideEncryption != "aws:kms", "needs serverSideEncryption: aws:kms"),
                    ("credentials", target.usesInstanceProfile, "is not used with instanceProfile"),
                ]
                for (key, isWrong, text) in conflicts where isWrong {
                    guard let place = isGiven("targets.\(target.name).\(key)") else { continue }
                    found.append(InventoryProblem(at: place, "\(path).targets.\(target.name).\(key)", text, remedy: "or leave it out"))
                }
                continue
            }
            for key in [
                "endpoint", "region", "trustedCA", "objectLock", "instanceProfile", "addressing", "proxy", "serverSideEncryption", "kmsKey",
            ] {
                guard let place = isGiven("targets.\(target.name).\(key)") else { continue }
                found.append(
                    InventoryProblem(
                        at: place, "\(path).targets.\(target.name).\(key)", "applies only to s3:// targets", remedy: "leave it out"))
            }
        }
        return found
    }
}
