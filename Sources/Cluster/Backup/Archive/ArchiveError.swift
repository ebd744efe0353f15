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
    case decryption(name: String, AgeError)
    case compressed(name: String, ZstandardError)
    case segment(name: String, ChangeSegmentCorruption)
    /// The snapshot itself is damaged.
    case database(path: String, BoltDamage)
    /// The file does not match its manifest.
    case differs(name: String, what: String)
    case manifest(BackupManifest.ParseError)
    case chain(RestoreChain.Refusal)
    /// No backup has this name, or more than one does.
    case unknown(String)
    /// The file is encrypted, and no key was given.
    case needsKey(name: String, recipients: [String])
    /// A request to the cluster failed, or its response was unexpected.
    case cluster(String)
    /// The caller cancelled the transfer.
    case cancelled

    package var description: String {
        switch self {
        case .target(let error): "\(error)"
        case .disk(let error): "\(error)"
        case .decryption(let name, let error): "\(name) cannot be decrypted: \(error)"
        case .compressed(let name, let error): "\(name): \(error)"
        case .segment(let name, let damage): "\(name): \(damage)"
        case .database(let path, let damage): "\(path): \(damage)"
        case .differs(let name, let what): "\(name) does not match its manifest: \(what). Use another backup"
        case .manifest(let error): "\(error)"
        case .chain(let refusal): "\(refusal)"
        case .unknown(let what): what
        case .needsKey(let name, let recipients):
            "\(name) is encrypted to \(recipients.joined(separator: ", ")); pass one of their private keys: --identity FILE"
        case .cluster(let what): what
        case .cancelled: "cancelled"
        }
    }
}
