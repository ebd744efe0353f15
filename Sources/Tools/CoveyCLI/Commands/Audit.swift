// `covey op audit`: shows the audit logs of the hosts side by side. With --verify it checks their hash chains on this machine and
// compares them with the last verification. It also reads a directory of logs, on a host or copied from one.
//
// Exit codes: 0 all logs are intact, 1 a log is not intact or a host is unreachable.

import Advice
import AgentProtocol
import CLI
import Crypto
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Protobuf
import Rules

extension Subcommand {
    static let audit = Subcommand.onCluster(
        Command(
            "audit", CommonOptions.inventory,
            "show who did what to the cluster, from where, and with what result",
            description: """
                Each record contains the hash of the previous one. --verify checks the whole chain on this machine, compares it with
                the last verification, and reports the first invalid record.
                Exit codes: 0 all records are valid, 1 a record is invalid or a host is unreachable.
                """,
            options: CommonOptions.standard + [
                Option("verify", .bool, "Verify the hash chains instead of showing records."),
                Option("host", .text, "This host only."),
                Option("op", .text, "Records of this operation only."),
                Option("last", .unsigned(bits: 32), default: "50", "How many of the newest records to show for each host, at most 1000."),
                Option(
                    "dir", .text,
                    "Read audit-*.log from this directory instead of querying agents. On a host, it is /var/lib/covey-agent/NAME/audit."),
            ]),
        unusedOptions: [.conflicts("verify", "op", "last"), .conflicts("dir", "host")],
        alone: { typed in
            let directory = typed.values.text("dir")
            return directory.isEmpty ? nil : AuditCommand(typed.values).run(directory: directory)
        }
    ) { command, session throws(OperationError) in try await AuditCommand(command.values).run(session) }
}

private struct AuditCommand {
    var verifies: Bool
    var host: String
    var operation: String
    var last: Int
    var asJSON: Bool

    init(_ values: OptionValues) {
        verifies = values.bool("verify")
        host = values.text("host")
        operation = values.text("op")
        last = Int(clamping: values.integer("last"))
        asJSON = values.text("output") == "json"
    }

    // MARK: Files

    func run(directory: String) -> Int32 {
        do throws(SystemError) {
            guard try !AuditLogReader(directory).segments().isEmpty else {
                TerminalOutput.problem("\(directory) contains no audit log (audit-*.log)", of: "op audit")
                return 1
            }
            if !verifies {
                show([(directory, try AuditLogReader(directory).last(last))], isLocal: true)
                return 0
            }
            return printResults([HostResult(host: directory, chain: try AuditLogReader(directory).check(nil))])
        } catch {
            TerminalOutput.problem("\(error)", of: "op audit")
            return 1
        }
    }

    // MARK: Hosts

    func run(_ session: OperatorSession) async throws(OperationError) -> Int32 {
        guard host.isEmpty || session.agents.hosts.contains(host) else {
            throw OperationError(.usage, text: "\(host) is not a host in \(session.coordinator.file)")
        }
        let names = host.isEmpty ? session.agents.hosts : [host]
        return verifies ? await verify(session, names) : await list(session, names)
    }

    private func list(_ session: OperatorSession, _ names: [String]) async -> Int32 {
        var read: [(String, [UInt8])] = []
        var isComplete = true
        let last = UInt32(clamping: last)
        let responses = await names.concurrentMap { name -> Result<AgentPB.ReadAuditResponse, OperationError> in
            do throws(OperationError) {
                let request = AgentPB.ReadAuditRequest(cluster: session.inventory.name, last: last)
                return .success(try await session.agents.call(name, RPC.Agent.readAudit, request, seconds: 5))
            } catch { return .failure(error) }
        }
        for (name, response) in zip(names, responses) {
            switch response {
            case .success(let response): read.append((name, response.data))
            case .failure(let error):
                isComplete = false
                TerminalOutput.problem("\(error)", of: "op audit")
            }
        }
        show(read)
        return isComplete ? 0 : 1
    }

    /// A record from an agent is listed under that host, whatever host it names.
    private func show(_ logs: [(String, [UInt8])], isLocal: Bool = false) {
        var records: [(time: Int64, number: UInt64, host: String, json: JSONValue)] = []
        for (host, bytes) in logs {
            for line in bytes.split(separator: 0x0a) {
                // A line that does not match its hash is reported by --verify.
                guard let json = AuditChain.read(line)?.json else {
                    TerminalOutput.problem(
                        "\(host): a record does not match its hash; see: \(Remedy.show(.auditIntegrity))", of: "op audit")
                    continue
                }
                guard operation.isEmpty || json["op"]?.string == operation else { continue }
                records.append(
                    ((json["time"]?.int64 ?? 0).bounded, json["n"]?.uint64 ?? 0, isLocal ? json["host"]?.string ?? host : host, json))
            }
        }
        records.sort { ($0.time, $0.host, $0.number) < ($1.time, $1.host, $1.number) }
        if asJSON {
            let list = JSONValue.array(records.map(\.json))
            TerminalOutput.json(["records": list])
            return
        }
        var rows = [["TIME", "HOST", "N", "WHO", "FROM", "OPERATION", "STEP", "", "RESULT"]]
        for record in records {
            func text(_ name: String) -> String { record.json[name]?.string?.reported ?? "" }
            let from = [text("identity"), text("from")].filter { !$0.isEmpty }.joined(separator: " ")
            rows.append([
                UTCTime.stamp(record.time), record.host, String(record.number), text("who"), from, text("op"), text("step"),
                text("phase"), text("result") + reason(record.json).reported,
            ])
        }
        TerminalOutput.data(rows.count == 1 ? "no audit records\n" : TextTable.text(rows))
    }

    private func reason(_ json: JSONValue) -> String {
        let checks = (json["overrides"]?.array ?? []).compactMap(\.string)
        return checks.isEmpty ? "" : "; overridden: \(checks.joined(separator: ", ")), because: \(json["reason"]?.string ?? "")"
    }

    // MARK: Chains

    private struct HostResult {
        var host: String
        var chain: AuditChain
        var failure: String?
        /// What this machine knows about the log apart from its records.
        var note: String?
        var remarks: [String] { chain.remarks + [note].compactMap(\.self) }
    }

    private func verify(_ session: OperatorSession, _ names: [String]) async -> Int32 {
        guard let directory = session.identity.directory else { unreachable("only operators verify audit logs") }
        let memory: AuditCheckpoints
        do { memory = try AuditCheckpoints(directory) } catch {
            TerminalOutput.problem("cannot read the last verified audit records: \(error)", of: "op audit")
            return 1
        }
        var found: [HostResult] = []
        for name in names {
            do throws(OperationError) {
                found.append(try await check(session, name, memory))
            } catch { found.append(HostResult(host: name, chain: AuditChain(), failure: error.text)) }
        }
        memory.update(found.filter { $0.failure == nil && $0.chain.broken == nil }.map { ($0.host, $0.chain) })
        return printResults(found)
    }

    private func check(_ session: OperatorSession, _ host: String, _ memory: AuditCheckpoints) async throws(OperationError) -> HostResult {
        let chain = try await read(session, host, memory.anchor(host))
        guard chain.broken != nil, memory.wasEnrolledAgain(host) else { return HostResult(host: host, chain: chain) }
        let anew = try await read(session, host, nil)
        guard anew.broken == nil, let before = memory.anchor(host) else { return HostResult(host: host, chain: chain) }
        return HostResult(
            host: host, chain: anew,
            note: "the log was restarted: the host was enrolled again, and \(before.record + 1) previously verified records are gone")
    }

    private func read(_ session: OperatorSession, _ host: String, _ anchor: AuditChain.Anchor?) async throws(OperationError) -> AuditChain {
        var chain = AuditChain(of: .init(host: host, cluster: session.inventory.name), anchor: anchor)
        var request = AgentPB.ReadAuditRequest(cluster: session.inventory.name)
        var segment: [UInt8] = []
        while true {
            let response: AgentPB.ReadAuditResponse = try await session.agents.call(host, RPC.Agent.readAudit, request)
            segment += response.data
            if response.isEnd || response.nextSegment != response.segment {
                if !(response.isEnd && response.data.isEmpty && segment.isEmpty) {
                    chain.append(segment: response.segment, segment, isLast: response.isEnd)
                }
                segment = []
            }
            if response.isEnd { break }
            guard (response.nextSegment, response.nextOffset) > (request.segment, request.offset), segment.count <= 256 << 20 else {
                throw OperationError(text: "agent on \(host): its audit log does not end")
            }
            request.segment = response.nextSegment
            request.offset = response.nextOffset
        }
        chain.end()
        return chain
    }

    private func printResults(_ found: [HostResult]) -> Int32 {
        let isGood = found.allSatisfy { $0.failure == nil && $0.chain.broken == nil }
        if asJSON {
            let hosts = found.map { found in
                JSONValue.object([
                    .init("host", .string(found.host)), .init("isIntact", .bool(found.failure == nil && found.chain.broken == nil)),
                    .init("records", .number(found.chain.count)), .init("first", .number(found.chain.first ?? 0)),
                    .init("head", .string(found.chain.head ?? "")),
                    .init("broken", found.chain.broken.map { .string("\($0)") } ?? .null),
                    .init("failure", found.failure.map { .string($0) } ?? .null),
                    .init("remarks", .array(found.remarks.map { .string($0) })),
                ])
            }
            TerminalOutput.json(["hosts": .array(hosts)])
            return isGood ? 0 : 1
        }
        for found in found {
            let chain = found.chain
            if let failure = found.failure {
                TerminalOutput.data("\(found.host)  NOT READ  \(failure)\n")
            } else if let broken = chain.broken {
                TerminalOutput.data("\(found.host)  BROKEN  \(broken)\n")
                TerminalOutput.data("  earlier records are intact; preserve the files, and investigate who had root access to that host\n")
            } else if chain.first == nil {
                TerminalOutput.data("\(found.host)  intact  no records yet\n")
            } else {
                let begin = chain.first.map { $0 > 0 ? ", from record \($0) on" : "" } ?? ""
                TerminalOutput.data("\(found.host)  intact  \(chain.count) records\(begin), the last one \(chain.head?.prefix(12) ?? "")\n")
            }
            for remark in found.remarks { TerminalOutput.data("  - \(remark)\n") }
            if chain.tornBytes > 0 { TerminalOutput.data("  - \(chain.tornBytes) bytes of an unfinished record at the end\n") }
        }
        return isGood ? 0 : 1
    }
}
