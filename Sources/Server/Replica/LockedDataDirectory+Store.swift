// Examines and repairs a store before the member is opened.

import Crypto
import Formats
import LMDB
import Linux
import MVCC
import Primitives
import Raft
import StateMachine
import WAL

extension LockedDataDirectory {
    /// The member's identity, snapshot index and member list, as read from its WAL.
    package struct WALSummary {
        package var identity: WALMemberIdentity
        /// The store must have applied at least this entry, because the log starts after it.
        package var index: LogIndex
        /// The members according to the last snapshot and the entries after it.
        package var members: [MemberRecord]
    }

    /// Whether the store must be examined: the previous process recorded damage, or ran for less than a minute.
    package var needsExamination: Bool {
        FileSystem.mayExist(directory.store)
            && (FileSystem.mayExist(directory.damageFile) || FileSystem.mayExist(directory.startupMarkerFile)
                || ProcessControl.variable(StoreDamageHandler.variable) != nil)
    }

    /// The damage that the previous process recorded, if any, or the reason why its record cannot be read. For logging only.
    package var recordedDamage: String? {
        do throws(SystemError) {
            return try FileSystem.readIfExists(directory.damageFile).map { String(decoding: $0.prefix { $0 != 0x0a }, as: UTF8.self) }
        } catch { return "unknown (\(error))" }
    }

    /// Creates a marker file that makes the next start examine the store, in case damage crashes this process before it can be recorded.
    package func setCrashMarker() throws(BootError) {
        // The file need not survive a loss of power, so it is not synced.
        try onDisk { () throws(SystemError) in try UnsyncedNumberFile(directory.startupMarkerFile).write([[1]]) }
    }

    package func clearCrashMarker() throws(BootError) {
        try onDisk { () throws(SystemError) in try FileSystem.remove(directory.startupMarkerFile) }
    }

    /// Records damage for the host's agent and for the next start, which retries the repair.
    package func note(damage: String) {
        // Ignore a write error: the damage is also logged to the journal.
        bestEffort { try FileSystem.replace(directory.damageFile, with: Bytes((damage + "\n").utf8)) }
    }

    package func clearDamageMarkers() throws(BootError) {
        try onDisk { () throws(SystemError) in
            try FileSystem.remove(directory.damageFile)
            try FileSystem.remove(directory.startupMarkerFile)
        }
    }

    package func examineStore(alive: () -> Void) throws(BootError) -> StoreDamageReport {
        // Evict the page cache first, because it may hold data that never reached the disk.
        try onDisk { () throws(SystemError) in if try directory.evictPageCache().isEmpty { lock.notePageCacheEvicted() } }
        // Remove the saved index, which may be damaged too. The next start rebuilds it from the data.
        LMDBStore.removeSavedIndex(directory.store)
        return StoreVerifier.run(directory.store, alive: alive)
    }

    package func readLogSummary() throws(BootError) -> WALSummary {
        do throws(LogError) {
            let (log, recovered, snapshot, _) = try DiskLog.open(directory.wal, newestOf: directory.snap, logOptions)
            return WALSummary(
                identity: log.identity, index: snapshot?.index ?? 0, members: members(log.identity, snapshot, recovered.entries))
        } catch { throw .log(error) }
    }

    private func members(_ identity: WALMemberIdentity, _ snapshot: SnapFile?, _ entries: [WALEntry]) -> [MemberRecord] {
        let settings = StateMachine.Settings(member: identity.member, cluster: identity.cluster)
        // Loading an empty store cannot fail.
        guard let state = try? StateMachine(InMemoryStore(), settings: settings, hasher: Bcrypt()) else { return [] }
        if let snapshot { try? state.adopt(snapshotDocument: snapshot.data ?? [], index: snapshot.index, term: snapshot.term) }
        for entry in entries where entry.kind == 1 {
            let data = entry.data ?? []
            if state.applyMembershipChange(index: entry.index, term: entry.term, data: data.rawSpan).halt != nil { break }
        }
        return state.membership.members
    }

    /// Writes other members' records over damaged ones.
    package func repair(with lists: [Bytes]) throws(BootError) {
        do throws(StoreError) { try RevisionRepair.write(lists, into: directory.store) } catch { throw .store(error) }
        guard StoreVerifier.run(directory.store).isGood else { throw .refused("the store is still damaged") }
        try clearDamageMarkers()
    }

    /// Replaces the damaged store with another member's. As for any snapshot, the WAL first records that everything up to its index is
    /// present. If the process crashes in between, the damage is found again.
    package func replaceStore(_ snapshot: Raft.Snapshot, _ directoryPath: String) throws(BootError) {
        let metadata = snapshot.metadata
        let file = SnapFile(data: snapshot.data, index: metadata.index, term: metadata.term, confState: metadata.confState.encoded)
        do throws(LogError) {
            let (log, recovered, _, _) = try DiskLog.open(directory.wal, newestOf: directory.snap, logOptions)
            try directory.snap.save(file)
            log.append(WALSnapshotRecord(index: file.index, term: file.term, confState: file.confState))
            var state = recovered.state ?? WALHardState()
            if state.term < file.term { state = WALHardState(term: file.term, vote: .none, commit: state.commit) }
            state.commit = max(state.commit, file.index)
            log.set(state)
            try log.sync()
        } catch { throw .log(error) }
        try onDisk { () throws(SystemError) in
            try StoreSwap.swap(new: directoryPath, current: directory.store)
            try StoreSwap.removeOld(directory.store)
        }
        try clearDamageMarkers()
    }

    private func onDisk(_ body: () throws(SystemError) -> Void) throws(BootError) {
        do throws(SystemError) { try body() } catch { throw .disk(error) }
    }
}
