/// gRPC's keepalive rules for one connection: when to ping a silent client, and when a client pings too often.
struct PingPolicy {
    enum Action { case wait, ping, close }

    private var sentAt: UInt64?
    private var receivedAt: UInt64?
    private var strikes = 0
    private var lastProgress: UInt64 = 0

    /// Returns false if the client has pinged too often. `progress` changes whenever the server sends data, which allows pings again: a
    /// client that receives a large response pings often to estimate the bandwidth.
    mutating func allowsPing(at now: UInt64, progress: UInt64, hasCalls: Bool, _ limits: ServerLimits) -> Bool {
        if progress != lastProgress { (lastProgress, strikes, receivedAt) = (progress, 0, nil) }
        // Without an open call there is nothing to keep alive. Like other gRPC servers, this one then allows a ping every two hours.
        if let receivedAt, now < receivedAt + (hasCalls ? limits.pingIntervalMin : 7_200_000_000_000) { strikes += 1 }
        receivedAt = now
        return strikes <= 2
    }

    mutating func tick(_ now: UInt64, lastRead: UInt64, _ limits: ServerLimits) -> Action {
        if let sentAt, lastRead <= sentAt { return now > sentAt + limits.keepaliveTimeout ? .close : .wait }
        guard limits.keepaliveInterval > 0, now > lastRead + limits.keepaliveInterval else { return .wait }
        sentAt = now
        return .ping
    }
}
