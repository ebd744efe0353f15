// Everything that can go wrong between a cluster, its snapshots and a backup target, as one error type.

import BackupModel
import BackupTargets
import CoveyClient
import Crypto
import Formats
import Linux
import Zstandard

package enum ArchiveError: Error, Sendable, CustomStringConvertible {
    case target(TargetError)
    /// An error of this machine's disk.
    case disk(SystemError)
    case sealed(name: String, SealError)
    case compressed(name: String, ZstandardError)
    case segment(name: String, SegmentDamage)
    /// The snapshot itself is damaged.
    case database(path: String, BoltDamage)
    /// The file differs from what its manifest says.
    case differs(name: String, what: String)
    case manifest(BackupManifest.Unreadable)
    case chain(RestoreChain.Refusal)
    /// No backup has this name, or more than one does.
    case unknown(String)
    /// The file is sealed, and no key was given.
    case needsKey(name: String, recipients: [String])
    /// The cluster did not answer as it should.
    case cluster(String)
    /// Whoever wanted the file has no use for it any more.
    case givenUp

    package var description: String {
        switch self {
        case .target(let error): "\(error)"
        case .disk(let error): "\(error)"
        case .sealed(let name, let error): "\(name) cannot be opened: \(error)"
        case .compressed(let name, let error): "\(name): \(error)"
        case .segment(let name, let damage): "\(name): \(damage)"
        case .database(let path, let damage): "\(path): \(damage)"
        case .differs(let name, let what): "\(name) is not what its manifest says: \(what). Use another backup"
        case .manifest(let error): "\(error)"
        case .chain(let refusal): "\(refusal)"
        case .unknown(let what): what
        case .needsKey(let name, let recipients):
            "\(name) is sealed to \(recipients.joined(separator: ", ")); give the file with one of their keys: --identity FILE"
        case .cluster(let what): what
        case .givenUp: "given up"
        }
    }
}
