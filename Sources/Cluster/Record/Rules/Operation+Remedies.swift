// What to do about an operation that is open, but no longer runs.

import Advice
import AgentProtocol

extension AgentPB.Operation {
    package var isRecovery: Bool { kind == Self.recoveryKind }
    /// A recovery has acceptors of its own until the record has its new timeline.
    package var hasEndedOldTimeline: Bool { isRecovery && acceptors.isEmpty }

    /// The preferred one comes first.
    package var remedies: [Remedy] {
        guard isBlocked else { return [.resume(operation: id), .abort(operation: id)] }
        // Aborting would repair nothing, and the old members cannot come back.
        if hasEndedOldTimeline, let repeatedRestore { return [repeatedRestore, .resume(operation: id)] }
        return [.abort(operation: id), .resume(operation: id)]
    }

    /// Starts an unfinished restore again, on the hosts that are left. Any other source would bring back the data that it was to replace.
    package var repeatedRestore: Remedy? {
        options?.newCluster?.backup.map { .restoreBackup($0.path.isEmpty ? $0.fetchArguments : $0.path) }
    }
}
