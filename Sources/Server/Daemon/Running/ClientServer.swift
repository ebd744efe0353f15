// The server for a member's clients: the limits that the settings ask for, and the loops for their connections. Members and metrics have
// servers of their own, on the member's loop.

import Linux
import Transport

extension GRPCServer {
    /// `report` is told when clients have to do with one loop.
    convenience init(forClients configuration: ServerConfiguration, _ loop: EventLoop, report: (String) -> Void) {
        self.init(loop: loop, router: GRPCRouter(), limits: Limits(configuration))
        let loops = LoopCount.chosen(configuration.loops, processors: LoopCount.processors)
        do throws(SystemError) { try addLoops(loops - 1, takeNew: configuration.loops > 0) } catch {
            report("clients are served by the member's loop alone: \(error)")
        }
    }
}

extension GRPCServer.Limits {
    fileprivate init(_ configuration: ServerConfiguration) {
        self.init()
        // The length of a gRPC message has only four bytes.
        messageBytesMax = min(Int(clamping: configuration.requestBytesMax), Int(UInt32.max)) + 524_288
        // The same size in JSON: a third more for base64, and the rest for names, quotes and spaces.
        bodyBytesMax = 2 * messageBytesMax
        maxConcurrentStreams = configuration.concurrentStreamsMax
        metadataRead = Caller.metadataRead + (configuration.traces == nil ? [] : [Tracer.header])
        pingIntervalMin = UInt64(max(0, configuration.keepAlive.minimumInterval))
        if configuration.keepAlive.interval > 0 { keepaliveInterval = UInt64(configuration.keepAlive.interval) }
        if configuration.keepAlive.timeout > 0 { keepaliveTimeout = UInt64(configuration.keepAlive.timeout) }
        // A living client reads its socket, however slow its user is.
        writeTimeout = 300_000_000_000
    }
}
