// Everything that can go wrong between a cluster, its snapshots and a backup target, as one error type.

import Advice
import BackupModel
import BackupTargets
import Crypto
import Formats
import Linux

package enum ArchiveError: Error, Sendable, CustomStringConvertible {
    case target(TargetError)
    /// An error of this machine's disk.
    case disk(SystemError)
    case decryption(name: String, AgeError)
    /// The snapshot itself is damaged.
    case database(path: String, BoltDamage)
    /// A file is not what its name, its header or its manifest says.
    case damaged(name: String, what: String)
    case unauthenticated(name: String, reason: String)
    /// The restore point is beyond what can be restored.
    case endsEarly(BackupTimeline, RecoveryPoint, reason: String)
    /// The retention policy removed the backup while it was read, and no other one has the restore point.
    case pruned(BackupName)
    /// The file is encrypted, and no key was given.
    case needsKey(name: String, recipients: [String])
    case failed(String)
    /// The caller cancelled the transfer.
    case cancelled

    /// Whether one file is at fault, and not the target or this machine.
    package var isDamage: Bool {
        switch self {
        case .damaged, .unauthenticated: true
        default: isMissing
        }
    }

    var isMissing: Bool { if case .target(let error) = self { error.kind == .missing } else { false } }

    package var reach: RecoveryPoint? { if case .endsEarly(_, let point, _) = self { point } else { nil } }

    /// The description without advice.
    package var cause: String {
        guard case .endsEarly(_, let point, let reason) = self else { return description }
        return "the backup reaches \(point), and no further: \(reason)"
    }

    package var description: String {
        switch self {
        case .target(let error): "\(error)"
        case .disk(let error): "\(error)"
        case .decryption(let name, let error): "\(name) cannot be decrypted: \(error)"
        case .database(let path, let damage): "\(path): \(damage)"
        case .damaged(let name, let what): "\(name) is damaged: \(what)"
        case .unauthenticated(let name, let reason): "\(name) is not authenticated: \(reason)"
        case .endsEarly(let timeline, let point, _):
            "\(cause).\nTo use that much, choose: --timeline \(ClusterIDText.text(timeline.id)) --revision \(point.revision)"
        case .needsKey(let name, let recipients):
            "\(name) is encrypted to \(recipients.joined(separator: ", ")); pass one of their private keys: --identity FILE"
        case .pruned(let name):
            "backup \(name.short) expired and was pruned while it was read; for newer ones, see: \(Remedy.show(.backups))"
        case .failed(let what): what
        case .cancelled: "cancelled"
        }
    }
}
