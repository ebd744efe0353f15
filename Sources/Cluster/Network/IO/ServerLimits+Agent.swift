// The limits of the agent's ports. The agent runs as root in 256 MiB with 1,024 descriptors, and the connections of all its ports together
// must leave enough of both for an operator's requests.

import Transport

extension ServerLimits {
    /// For a port that anybody may use, and that takes no request bodies.
    package static var anonymous: ServerLimits {
        var limits = ServerLimits()
        limits.connectionsMax = 64
        limits.maxConcurrentStreams = 2
        limits.bodyBytesMax = 1024
        limits.messageBytesMax = 1024
        limits.unfinishedBytesMax = 1 << 20
        limits.unfinishedBytesPerConnectionMax = 16 << 10
        limits.unsentBytesMax = 16 << 20
        limits.backlogMax = 256 << 10
        limits.headTimeout = 10_000_000_000
        limits.arrivalTimeout = 10_000_000_000
        limits.idleTimeout = 60_000_000_000
        limits.writeTimeout = 30_000_000_000
        return limits
    }

    /// For the port that requires a certificate. Anybody can start a handshake there.
    package static var control: ServerLimits {
        var limits = ServerLimits()
        limits.connectionsMax = 256
        limits.headTimeout = 10_000_000_000
        return limits
    }
}
