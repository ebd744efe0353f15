// Builds the state with which Raft restarts, from the WAL since its newest snapshot record and from the store, whose applied index may be
// anywhere in that part of the WAL.

import Primitives
import Raft
import StateMachine

extension RaftNode.InitialState {
    /// `mark`: the snapshot at the beginning of the log. `hardState`: nil when none was written after it.
    package init(mark: (index: LogIndex, term: Term), hardState: HardState?, entries: [Entry], _ state: StateMachine) {
        self.init()
        self.hardState = hardState ?? HardState(term: mark.term, commit: mark.index)
        snapshotIndex = mark.index
        snapshotTerm = mark.term
        self.entries = entries
        applied = state.appliedIndex
        // Use the membership in the store. Later membership changes are in the log, and are applied again.
        confState = ConfState(
            voters: state.membership.voters.map(\.id), learners: state.membership.members.filter(\.isLearner).map(\.id))
        // The WAL's commit index may be stale, because it is not synced on its own. Everything that was applied must have been committed.
        self.hardState.commit = max(self.hardState.commit, state.appliedIndex)
    }

    package var lastIndex: LogIndex { snapshotIndex + LogIndex(entries.count) }

    /// The log ends before the commit index: it was restored without the rest of the data, or its disk lost writes.
    package var lacksCommitted: Bool { hardState.commit > lastIndex }
}
