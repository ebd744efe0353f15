// watch: prints changes to keys until it is stopped, and optionally runs a command for each event.

import CLI
import CoveyClient
import EtcdToolSupport
import Linux
import Primitives
import Protobuf

enum WatchCommand {
    static func run(_ invocation: CtlInvocation) async throws(ToolError) {
        let environment = WatchArguments.Environment(
            key: invocation.environment.value("ETCDCTL_WATCH_KEY") ?? "",
            rangeEnd: invocation.environment.value("ETCDCTL_WATCH_RANGE_END") ?? "")
        if environment.key.isEmpty && !environment.rangeEnd.isEmpty {
            throw WatchArguments.missingKey(environment)
        }
        if invocation.values.bool("interactive") { return try await runInteractive(invocation, environment) }
        let arguments = try WatchArguments(invocation.parsed, environment)
        let session = try await CtlSession(invocation)
        try await follow(
            arguments, ReconnectingWatch(session.client, arguments.request, endsWithoutLeader: true, lost: session.console.lostWatch),
            session)
        throw ToolError(.interrupted, "watch is canceled by the server")
    }

    /// Prints everything from the feed until it ends.
    private static func follow(
        _ arguments: WatchArguments, _ feed: ReconnectingWatch, _ session: CtlSession
    ) async throws(ToolError) {
        while let response = await feed.next() {
            if response.canceled || response.compactRevision != 0 {
                session.console.errorLine("watch was canceled (\(response.endReason))")
            }
            if response.isProgress { session.console.line("progress notify: \(response.header?.revision ?? 0)") }
            try await session.show(.watch(response))
            guard !arguments.command.isEmpty else { continue }
            for event in response.events { try await start(arguments.command, event, response) }
        }
    }

    private static func start(
        _ command: [String], _ event: Event, _ response: WatchResponse
    ) async throws(ToolError) {
        let pair = event.kv ?? KeyValue()
        let environment =
            ChildProcess.environment + [
                "ETCD_WATCH_REVISION=\(response.header?.revision ?? 0)",
                "ETCD_WATCH_EVENT_TYPE=\(GoStrconv.quote(event.type.shown))",
                "ETCD_WATCH_KEY=\(GoStrconv.quote(pair.key))", "ETCD_WATCH_VALUE=\(GoStrconv.quote(pair.value))",
            ]
        let result = await ChildCommandRunner.run(command, environment: environment)
        guard let reason = ChildCommandRunner.failureMessage(result, command) else { return }
        StandardStreams.write(2, Bytes("command \(ChildCommandRunner.quoted(command)) error (\(reason))\n".utf8))
        throw ToolError(code: ToolError.ExitCode.error.rawValue)
    }

    // MARK: Interactive

    /// Each line of input starts another watch, or requests progress notifications for the running ones.
    private static func runInteractive(
        _ invocation: CtlInvocation, _ environment: WatchArguments.Environment
    ) async throws(ToolError) {
        let session = try await CtlSession(invocation)
        var feeds: [ReconnectingWatch] = []
        for await line in StandardInputLines.stream() {
            switch InteractiveWatchLine(line, environment) {
            case .refused(let text): session.console.errorLine(text)
            case .invalidFlag(let failure): throw failure
            case .progress:
                for feed in feeds {
                    do { try await feed.requestProgress() } catch {
                        session.console.errorLine("progress request failed: \(error)")
                    }
                }
            case .watch(let arguments):
                let feed = ReconnectingWatch(session.client, arguments.request, endsWithoutLeader: true, lost: session.console.lostWatch)
                feeds.append(feed)
                // Wait for the watch to be created, because the next line may request its progress.
                await feed.begin()
                Task {
                    do throws(ToolError) { try await follow(arguments, feed, session) } catch {
                        // As in etcdctl, a failing command or an unsupported output format ends the process.
                        session.console.show(error)
                        ProcessExit.now(error.code)
                    }
                }
            }
        }
        throw ToolError(.badInput, "error reading watch request line: EOF")
    }
}

extension WatchResponse {
    /// Whether this is a progress notification, which confirms that there are no further events up to its revision.
    var isProgress: Bool {
        events.isEmpty && !canceled && !created && compactRevision == 0 && (header?.revision ?? 0) != 0
    }

    var endReason: String {
        if compactRevision != 0 { return "etcdserver: mvcc: required revision has been compacted" }
        return cancelReason.isEmpty ? "etcdserver: mvcc: required revision is a future revision" : cancelReason
    }
}

extension ToolConsole {
    var lostWatch: @Sendable (ClientError) -> Void {
        { error in warn("the watch lost its connection; reconnecting", [("error", error.detail.isEmpty ? "\(error)" : error.detail)]) }
    }
}

/// Reads lines from standard input without blocking other work.
enum StandardInputLines {
    static func stream() -> AsyncStream<String> {
        AsyncStream { continuation in
            BackgroundThread(name: "stdin") {
                let input = StandardInput()
                while let line = input.readLine() { continuation.yield(ArgumentBytesCodec.text(of: line)) }
                continuation.finish()
            }.detach()
        }
    }
}
