// Creates the server for client connections, with the configured limits and I/O threads. Peers and metrics have their own servers, on the
// main thread.

import API
import Linux
import Replica
import Transport

extension HTTPServer {
    /// `report` is called if the additional I/O threads cannot be started.
    convenience init(forClients configuration: ServerConfiguration, _ loop: EventLoop, report: (String) -> Void) {
        self.init(loop: loop, router: GRPCRouter(), limits: Limits(configuration))
        // The integration tests replace the default with this variable. ETCD_IO_THREADS would conflict with the flag, and would not
        // reach members that have a configuration file.
        let testDefault = ProcessControl.variable("TEST_COVEY_IO_THREADS").flatMap { UInt64($0) } ?? 0
        let wanted = configuration.ioThreads > 0 ? configuration.ioThreads : testDefault
        let loops = IOThreadCount.chosen(wanted, processors: ProcessControl.processorCount)
        do throws(SystemError) { try addLoops(loops - 1, moveAllConnections: wanted > 0) } catch {
            report("failed to start I/O threads; serving clients on the main thread only: \(error)")
        }
    }
}

extension HTTPServer.Limits {
    fileprivate init(_ configuration: ServerConfiguration) {
        self.init()
        // Cap the limit at the range of gRPC's 32-bit length prefix.
        messageBytesMax = min(Int(clamping: configuration.requestBytesMax), Int(UInt32.max)) + 524_288
        // A JSON body is larger than its protobuf message: a third more for base64, plus field names, quotes and spaces.
        bodyBytesMax = 2 * messageBytesMax
        // For etcd, 0 means no limit.
        maxConcurrentStreams = configuration.concurrentStreamsMax == 0 ? .max : configuration.concurrentStreamsMax
        metadataRead = Caller.metadataRead + (configuration.traces == nil ? [] : [Tracer.header])
        pingIntervalMin = UInt64(max(0, configuration.keepAlive.minimumInterval))
        if configuration.keepAlive.interval > 0 { keepaliveInterval = UInt64(configuration.keepAlive.interval) }
        if configuration.keepAlive.timeout > 0 { keepaliveTimeout = UInt64(configuration.keepAlive.timeout) }
        // Disconnect a client that reads nothing for five minutes. A gRPC library keeps reading even when its application is slow.
        writeTimeout = 300_000_000_000
    }
}
