// Validates incoming messages. They are untrusted input, so nothing in them may violate an invariant or cause an overflow. `step` checks
// each one here first, so that the rest of the code can assume that it is well-formed.

import Primitives

/// Why a message was ignored. None of these happens in a healthy cluster.
package enum MessageRejectionReason: Equatable, Sendable {
    case malformed
    case secondLeader
    /// A leader lacks entries that this member has committed. Only a majority that has lost data can elect such a leader.
    case contradictsCommitted
    /// Seen on the leader: a follower acknowledged an entry beyond the end of the leader's log, so their logs have diverged.
    case acknowledgesUnknownEntry
}

extension RaftNode {
    /// The largest valid term or index. Both grow by one at a time, so no cluster reaches it and no sum overflows.
    package static var counterMax: UInt64 { 1 << 62 }
    /// How far one message can raise the term. Without a bound, one message could use up all terms. A member that really is so far
    /// behind catches up in several steps.
    static var termStepMax: Term { 1 << 32 }

    mutating func reject(_ reason: MessageRejectionReason) {
        rejections += 1
        lastRejection = reason
    }

    package func isWellFormed(_ message: Message) -> Bool {
        guard max(message.term, message.logTerm, message.index, message.commit, message.rejectHint) <= Self.counterMax else { return false }
        if message.kind.isFromLeader, message.from == .none || message.from == id || message.term == 0 { return false }
        switch message.kind {
        case .append:
            var (index, term) = (message.index, message.logTerm)
            for entry in message.entries {
                guard entry.index == index + 1, entry.term >= term else { return false }
                (index, term) = (entry.index, entry.term)
            }
            return term <= message.term
        case .snapshot:
            guard let metadata = message.snapshot?.metadata else { return false }
            return metadata.index <= Self.counterMax && metadata.term <= message.term && metadata.confState.isValid
        case .vote, .preVote:
            return message.from != .none
        default:
            return true
        }
    }

    /// Whether an append shows that its sender's history differs from this member's.
    ///
    /// Raft identifies an entry by index and term. A majority that was rolled back can elect a second leader for the same term, so
    /// the contents are compared too.
    func contradictsCommitted(_ message: Message) -> Bool {
        guard message.kind == .append else { return false }
        // A `logTerm` of 0 means that the leader has compacted the previous entry, so there is nothing to compare.
        if message.logTerm > 0, let term = log.term(at: message.index) {
            if term != message.logTerm { return message.index <= log.committed }
            if !message.context.isEmpty, let own = checksum(at: message.index), own != message.context { return true }
        }
        return message.entries.prefix { $0.index <= log.lastIndex }.contains { theirs in
            guard let own = entry(at: theirs.index) else { return false }
            guard own.term == theirs.term else { return own.index <= log.committed }
            return own.isReplicated && (own.data ?? []) != (theirs.data ?? [])
        }
    }

    /// The CRC-32C of the entry's data; nil if the entry is not in memory or is a bootstrap entry. A leader puts the previous entry's
    /// checksum in the context of its first appends to a follower, to detect diverged logs. etcd ignores it.
    func checksum(at index: LogIndex) -> Bytes? { Self.checksum(of: entry(at: index)) }

    static func checksum(of entry: Entry?) -> Bytes? {
        guard let entry, entry.isReplicated else { return nil }
        let data = entry.data ?? []
        var checksum = CRC32C()
        checksum.update(data.rawSpan)
        return (0..<4).map { UInt8(truncatingIfNeeded: checksum.value >> (8 * $0)) }
    }
}

extension Entry {
    /// False for the bootstrap entries of term 1. Each member creates those itself, and their encoding differs between releases.
    fileprivate var isReplicated: Bool { term > 1 }
}
