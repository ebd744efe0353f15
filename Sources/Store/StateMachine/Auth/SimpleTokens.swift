// Simple tokens consist of sixteen random letters, a dot, and the index of the log entry that made the token valid. The member that
// checked the password draws the letters; every member computes the same token when it applies the entry. Tokens exist only in
// memory. A token expires when it has not been used for `timeToLive`, when its user is deleted or changes the password, and when
// authentication is switched off.
//
// Since 3.5.3, etcd writes the index of the entry before instead, and accepts only that. Both forms are accepted here.

import Primitives

package struct SimpleTokens {
    package static let prefixLength = 16
    package static let defaultTimeToLive: Nanoseconds = 300 * .second

    private struct Token {
        var text: Bytes
        var user: Bytes
        var deadline: Nanoseconds
        var generation: UInt32
        var isLive: Bool
    }

    /// Whether this member's clients get the form that current etcd accepts.
    package var issuesPreviousIndex = false
    private let timeToLive: Nanoseconds
    private var slots: [Bytes: UInt32] = [:]
    private var tokens: [Token] = []
    private var free: [UInt32] = []
    private var deadlines = ExpiryQueue()

    package init(timeToLive: Nanoseconds = SimpleTokens.defaultTimeToLive) { self.timeToLive = timeToLive }

    package var count: Int { slots.count }

    /// Generates the random part of a new token. The generator must be cryptographically secure, because the token is a credential.
    package static func makePrefix(using generator: inout some RandomNumberGenerator) -> String {
        let letters = Array("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ".utf8)
        let text = (0..<prefixLength).map { _ in letters[Int.random(in: 0..<letters.count, using: &generator)] }
        return String(decoding: text, as: UTF8.self)
    }

    /// Whether a token is unknown only because its entry may not have been applied yet.
    package func mayBeUnapplied(_ text: Bytes, appliedIndex: LogIndex) -> Bool {
        guard let index = Self.index(of: text.rawSpan) else { return false }
        return index > appliedIndex || index == appliedIndex && slots[text] == nil
    }

    private func slot(of text: Bytes) -> UInt32? {
        if let slot = slots[text] { return slot }
        guard let index = Self.index(of: text.rawSpan), index < .max, let dot = text.lastIndex(of: 0x2e) else { return nil }
        return slots[Bytes(text[...dot]) + "\(index + 1)".utf8]
    }

    /// Parses the log index at the end of a token.
    package static func index(of token: RawSpan) -> LogIndex? {
        var dot = token.byteCount - 1
        while dot >= 0 && token[byte: dot] != 0x2e { dot -= 1 }
        guard dot >= 0, dot + 1 < token.byteCount else { return nil }
        var index: LogIndex = 0
        for i in (dot + 1)..<token.byteCount {
            let digit = token[byte: i]
            guard (0x30...0x39).contains(digit) else { return nil }
            let (tens, tooLong) = index.multipliedReportingOverflow(by: 10)
            let (sum, tooLarge) = tens.addingReportingOverflow(LogIndex(digit - 0x30))
            if tooLong || tooLarge { return nil }
            index = sum
        }
        return index
    }

    /// Registers a token for `user`. It expires after `timeToLive` without use.
    package mutating func assign(_ text: Bytes, to user: Bytes, now: Nanoseconds) {
        sweep(now)
        invariant(slots[text] == nil, "a token is made once: its text ends in the index of its entry")
        let deadline = now.adding(timeToLive)
        let slot: UInt32
        if let reused = free.popLast() {
            slot = reused
            let generation = tokens[Int(slot)].generation
            tokens[Int(slot)] = Token(text: text, user: user, deadline: deadline, generation: generation, isLive: true)
        } else {
            slot = UInt32(tokens.count)
            tokens.append(Token(text: text, user: user, deadline: deadline, generation: 0, isLive: true))
        }
        slots[text] = slot
        deadlines.push(.init(time: deadline, slot: slot, generation: tokens[Int(slot)].generation))
    }

    /// Returns the user of a token. Using a token extends its validity.
    package mutating func user(of text: Bytes, now: Nanoseconds) -> Bytes? {
        guard let slot = slot(of: text) else { return nil }
        guard tokens[Int(slot)].deadline > now else {
            remove(slot)
            return nil
        }
        tokens[Int(slot)].deadline = now.adding(timeToLive)
        return tokens[Int(slot)].user
    }

    package mutating func invalidate(user: Bytes) {
        for i in tokens.indices where tokens[i].isLive && tokens[i].user == user { remove(UInt32(i)) }
    }

    package mutating func removeAll() {
        slots.removeAll()
        tokens.removeAll()
        free.removeAll()
        deadlines.removeAll()
    }

    /// Removes expired tokens. Called for each new token, so that unused ones do not pile up.
    private mutating func sweep(_ now: Nanoseconds) {
        while let due = deadlines.popDue(now) {
            let token = tokens[Int(due.slot)]
            guard token.isLive, token.generation == due.generation else { continue }
            if token.deadline > now {
                deadlines.push(.init(time: token.deadline, slot: due.slot, generation: due.generation))
            } else {
                remove(due.slot)
            }
        }
    }

    private mutating func remove(_ slot: UInt32) {
        let i = Int(slot)
        slots.removeValue(forKey: tokens[i].text)
        tokens[i].isLive = false
        tokens[i].generation &+= 1
        tokens[i].user = []
        tokens[i].text = []
        free.append(slot)
    }
}
