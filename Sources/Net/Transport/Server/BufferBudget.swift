// Limits the memory that the connections of one loop hold for their clients, and chooses who loses it when a limit is reached.
//
// - Incomplete messages and bodies: those of a connection that buffers far more than the others are dropped. If there is no such
// connection, the oldest incomplete messages are dropped.
// - Unread responses: the connections with the most unread bytes are closed.

import Primitives

protocol BufferHolder: AnyObject {
    /// Fails every request whose message or body is incomplete, and releases its bytes.
    func dropUnfinished()
    /// Closes the connection and its account, because the peer does not read.
    func dropUnsent()
}

final class BufferBudget {
    /// One connection's share.
    final class Account {
        fileprivate(set) var unfinishedBytes = 0
        /// The arrival time of the oldest incomplete message, as of the last check.
        var unfinishedSince = UInt64.max
        /// The response bytes that the peer has not read, as of the last write.
        fileprivate(set) var unsentBytes = 0
        /// Retained while the account is open.
        fileprivate var holder: (any BufferHolder)?
    }

    private let limits: ServerLimits
    private var accounts: [ObjectIdentifier: Account] = [:]
    private var unfinishedBytes = 0
    private var unsentBytes = 0

    init(_ limits: ServerLimits) { self.limits = limits }

    func open(_ account: Account, for holder: any BufferHolder) {
        invariant(account.holder == nil, "an account is opened once")
        account.holder = holder
        accounts[ObjectIdentifier(account)] = account
    }

    func close(_ account: Account) {
        invariant(account.holder != nil, "an account is closed once")
        release(account.unfinishedBytes, of: account)
        setUnsent(0, of: account)
        account.holder = nil
        accounts[ObjectIdentifier(account)] = nil
        invariant(!accounts.isEmpty || unfinishedBytes == 0 && unsentBytes == 0, "bytes are reserved without a connection")
    }

    /// Reserves memory for incomplete messages. Returns false if the connection has used up its share, or if the budget is exhausted and
    /// this connection is the largest holder.
    func reserve(_ count: Int, for account: Account) -> Bool {
        guard account.holder != nil, account.unfinishedBytes + count <= limits.connectionUnfinishedBytesLimit else { return false }
        if unfinishedBytes + count > limits.unfinishedBytesMax {
            dropUnfinished(for: account)
            guard account.holder != nil, unfinishedBytes + count <= limits.unfinishedBytesMax else { return false }
        }
        unfinishedBytes += count
        account.unfinishedBytes += count
        return true
    }

    func release(_ count: Int, of account: Account) {
        unfinishedBytes -= count
        account.unfinishedBytes -= count
        invariant(account.unfinishedBytes >= 0, "unfinished bytes \(account.unfinishedBytes)")
    }

    private func dropUnfinished(for asker: Account) {
        let fair = limits.unfinishedBytesMax / 16
        var holders = accounts.values.filter { $0.unfinishedBytes > 0 }
        guard let largest = holders.max(by: { $0.unfinishedBytes < $1.unfinishedBytes }) else { return }
        if largest.unfinishedBytes > fair {
            if largest !== asker { largest.holder?.dropUnfinished() }
            return
        }
        // If many connections hold a little each, the oldest incomplete messages are dropped first. A legitimate message is younger than
        // those that an attacker leaves incomplete to block the server.
        holders.sort { $0.unfinishedSince < $1.unfinishedSince }
        for account in holders where account !== asker {
            account.holder?.dropUnfinished()
            if unfinishedBytes <= limits.unfinishedBytesMax - fair { return }
        }
    }

    func setUnsent(_ bytes: Int, of account: Account) {
        invariant(bytes >= 0 && account.holder != nil, "\(bytes) unsent bytes, or a closed account")
        let isMore = bytes > account.unsentBytes
        unsentBytes += bytes - account.unsentBytes
        account.unsentBytes = bytes
        guard isMore && unsentBytes > limits.unsentBytesMax else { return }
        for account in accounts.values.sorted(by: { $0.unsentBytes > $1.unsentBytes }) where unsentBytes > limits.unsentBytesMax / 8 * 7 {
            account.holder?.dropUnsent()
        }
    }
}
