// `covey server gateway start`, the counterpart of `etcd gateway start`: a TCP proxy in front of several members, for clients that know
// only one address. It copies bytes without inspecting them, so TLS stays end-to-end between the client and the member.

import CLI
import Glibc
import Linux
import Primitives
import Systemd
import Telemetry
import Transport

enum TCPProxyCommand {
    private static let start = Command(
        "start", "", "start the gateway",
        options: [
            Option("listen-addr", default: "127.0.0.1:23790", "listen address"),
            Option(
                "trusted-ca-file", .text,
                "path to the client server TLS CA file for verifying the discovered endpoints when discovery-srv is provided."),
            Option("endpoints", .list, default: "127.0.0.1:2379", "comma separated etcd cluster endpoints"),
            Option("retry-delay", .duration, default: "1m0s", "duration of delay before retrying failed endpoints"),
        ] + SRVEndpoints.options)

    /// `words` must begin with `gateway`.
    static func run(_ words: [String], calledAs program: String) -> Int32 {
        ProxyCommandLine.run("gateway", start, words, calledAs: program, serve)
    }

    private static func serve(_ values: OptionValues, _ words: [String]) -> Int32 {
        let logger = (try? LogSettings().open()) ?? .silent
        logger.info("Running: ", ["args": .texts(words)])
        do {
            FileDescriptorLimit.raise()
            let loop = try EventLoop()
            var ended: Int32?
            let signals = try SignalHandler(loop, reload: logger.reopen) { signal in
                ended = signal
                loop.stop()
            }
            let targets = try targets(values)
            guard !targets.isEmpty else { throw ConfigurationError(description: "no endpoints found") }
            let routing = StaticRouting(
                loop, targets, retryDelay: UInt64(max(0, values.duration("retry-delay"))),
                report: { logger.warn("\($0)", ["address": .text($1), "error": .text($2)]) })
            let proxy = TCPProxy(loop, routing, connectTimeout: 30_000_000_000)
            guard let (host, port) = HostPort.split(values.text("listen-addr")) else {
                throw ConfigurationError(description: "failed to validate listen address: \(values.text("listen-addr"))")
            }
            guard let address = try SocketAddress.listening(host: host, port: port).first else {
                throw ConfigurationError(description: "--listen-addr: \(host) has no address")
            }
            if let reason = SelfForwardingCheck.loopError(targets.map(\.name), listeningAt: address) {
                throw ConfigurationError(description: reason)
            }
            let listener = try Listener(address, loop: loop, report: { logger.warn("\($0)") }) { proxy.accepted($0) }
            if !values.text("discovery-srv").isEmpty, !values.text("trusted-ca-file").isEmpty {
                logger.warn(
                    "the TCP proxy does not verify endpoints discovered through DNS; clients must verify the members' certificates",
                    ["trusted-ca-file": .text(values.text("trusted-ca-file"))])
            }
            logger.info("notifying init daemon")
            do {
                try SystemdNotifier().ready(status: "gateway to \(targets.map(\.name).joined(separator: ", "))")
                logger.info("successfully notified init daemon")
            } catch { logger.error("failed to notify systemd for readiness", ["error": .error(error)]) }
            logger.info("ready to proxy client requests", ["endpoints": .texts(targets.map(\.name))])
            loop.run()
            listener.stop()
            withExtendedLifetime(signals) {}
            if let ended, getpid() != 1 { ProcessControl.terminateWithSignal(ended) }
            return 0
        } catch {
            ProcessControl.printError("\(error)")
            return 1
        }
    }

    private struct ConfigurationError: Error, CustomStringConvertible { var description: String }

    private static func targets(_ values: OptionValues) throws(SRVEndpoints.NotFoundError) -> [TCPProxy.Target] {
        if let found = try SRVEndpoints.find(values) {
            return found.map { TCPProxy.Target(name: $0.address, priority: $0.priority, weight: $0.weight) }
        }
        return values.list("endpoints").map { text in
            let bare = ["http://", "https://"].first { text.hasPrefix($0) }.map { String(text.dropFirst($0.count)) } ?? text
            return TCPProxy.Target(name: String(bare.prefix { $0 != "/" }), priority: 0, weight: 0)
        }
    }
}
