// What to do about an operation that is open, but no longer runs.

import Advice
import AgentProtocol

extension AgentPB.Operation {
    package var isRecovery: Bool { kind == Self.recoveryKind }

    /// The preferred one comes first.
    package var remedies: [Remedy] {
        isBlocked ? [.abort(operation: id), .resume(operation: id)] : [.resume(operation: id), .abort(operation: id)]
    }

    /// Starts an unfinished restore again, on the hosts that are left. Any other source would bring back the data that it was to replace.
    package var repeatedRestore: Remedy? { options?.newCluster?.backup.map { .restoreBackup($0.path) } }
}
