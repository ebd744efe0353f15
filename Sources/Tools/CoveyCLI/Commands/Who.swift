// `covey who`: shows who last changed a key. The cluster has the revision of that change, and the access log of the member that served the
// request has the rest. Agents search their hosts' logs; without agents, the files on this machine are read.

import AgentProtocol
import CLI
import CoveyClient
import Crypto
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Protobuf
import Rules
import Telemetry

extension Subcommand {
    static let who = Subcommand.onInventory(
        Command(
            "who", "KEY", "show who last changed a key, when, and from where",
            description: """
                Searches the members' access logs, which spec.server.accessLog enables. Only changes made since logging was enabled,
                and still within the retained files, can be found.
                Exit codes: 0 the change was found, 1 it was not.
                """,
            options: CommonOptions.standard)
    ) { command in
        guard let key = command.words.first, !key.isEmpty, command.words.count == 1 else {
            TerminalOutput.problem("specify one key, such as /registry/secrets/default/token", of: "who")
            return 2
        }
        let clusterObserver = ClusterObserver(command.file, command.directory)
        return WhoChangedCommand(observer: clusterObserver, key: Array(key.utf8), asJSON: command.values.asJSON).run()
    }
}

private struct WhoChangedCommand: Sendable {
    let observer: ClusterObserver
    let key: [UInt8]
    let asJSON: Bool

    func run() -> Int32 {
        do {
            try observer.prepare()
            let agents = try observer.reader()?.agents
            let loop = try EventLoop()
            let (mailbox, outcome) = (loop.mailbox, Outcome(loop))
            Task {
                let report = await lookUp(agents)
                if asJSON { TerminalOutput.document(report.json) } else { TerminalOutput.data(report.text) }
                mailbox.post {
                    outcome.code = report.change == nil ? 1 : 0
                    outcome.loop.stop()
                }
            }
            loop.run()
            return outcome.code
        } catch {
            return CommandFailure.reportReading(error, of: "who")
        }
    }

    private func lookUp(_ agents: AgentPool?) async -> KeyLastChangeReport {
        var readFailure: String?
        var current: KeyLastChangeReport.CurrentValue?
        do throws(ClientError) {
            var configuration = ClientConfiguration(endpoints: observer.endpoints, timeout: .seconds(5))
            configuration.tls = observer.credentials.tls
            let pair = try await Client(configuration).kv.range(RangeRequest(key: key)).kvs.first
            current = pair.map { .init(revision: $0.modRevision, created: $0.createRevision, version: $0.version, lease: $0.lease) }
        } catch { readFailure = "\(error)" }
        let payload = AgentPB.FindChangeRequest(revision: current?.revision ?? 0, key: key)
        let hosts = agents?.hosts ?? observer.file.inventory.hosts.map(\.name)
        let findings = await hosts.concurrentMap { host in
            if let agents { await queryAgent(agents, payload, host) } else { await runBlocking { readLocalLog(payload, host) } }
        }
        return KeyLastChangeReport(
            name: String(decoding: key, as: UTF8.self), current: current, readFailure: readFailure,
            findings: zip(hosts, findings).map { (host: $0, finding: $1) })
    }

    private func queryAgent(_ agents: AgentPool, _ payload: AgentPB.FindChangeRequest, _ host: String) async -> AccessLogResult {
        do throws(OperationError) {
            return AccessLogResult(try await agents.document(RPC.Agent.findChange, payload, of: host, seconds: 30, policy: .patientProbe))
        } catch { return AccessLogResult(problem: "query failed: \(error.text)") }
    }

    /// Without agents: only this host's own log can be read.
    private func readLocalLog(_ payload: AgentPB.FindChangeRequest, _ host: String) -> AccessLogResult {
        let inventory = observer.file.inventory
        guard let log = inventory.accessLog else { return AccessLogResult() }
        guard isThisHost(host) else {
            return AccessLogResult(
                problem: "the access log is on that host, and this machine has no operator certificate to query its agent")
        }
        if log.isJournal {
            return AccessLogResult(problem: "the access log is in the journal; see: journalctl -t \(AccessLogWriter.journalIdentifier)")
        }
        let place = HostFileRenderer.accessLog(inventory.name)
        do throws(SystemError) {
            let found = try AccessLogSearch(revision: payload.revision, key: payload.key).run(in: place)
            return AccessLogResult(place: place, line: found.line, since: found.since)
        } catch { return AccessLogResult(problem: "cannot read the access log: \(error)") }
    }

    /// Compares the member name in the settings that the agent has written.
    private func isThisHost(_ host: String) -> Bool {
        let path = HostFileRenderer.configurationDirectory(observer.file.inventory.name) + "/server.yaml"
        // Without access to the settings, the host is treated as remote.
        guard let settings = bestEffort({ try FileSystem.read(path) }) else { return false }
        return SettingsDifference.settings(String(decoding: settings, as: UTF8.self)).contains("name: \"\(host)\"")
    }

    // Written and read on the loop's thread.
    private final class Outcome: @unchecked Sendable {
        let loop: EventLoop
        var code: Int32 = 1
        init(_ loop: EventLoop) { self.loop = loop }
    }
}
