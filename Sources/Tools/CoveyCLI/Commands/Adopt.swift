// `covey adopt`: a running cluster of etcd that no agent knows comes under care as it is.
//
//     look      members say who they are; each host tells what its server was started with
//     draft     the inventory that describes it, what could not be found out, and what stands in the way (`AdoptionDraft`)
//     --yes     hosts get agents and records (`AdoptionProcedure`); no member is stopped, started or changed
//
// Until --yes nothing is written but the inventory, here. It may be run again at any time.

import AgentAPI
import CLI
import Certificates
import CoveyClient
import Crypto
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives

extension Subcommand {
    static let adopt = Subcommand(
        Command(
            "adopt", "ENDPOINT...", "start managing a running etcd cluster, without restarting it",
            description: """
                Inspects the members and their hosts, writes an inventory that describes the cluster, and shows what it would do.
                With --yes, it enrolls an agent on each host. The members keep running under their own units, and Covey manages
                health checks, certificates, backups and member replacement. You can run `covey migrate --to covey` at any later time.
                The hosts need the Covey package, and you need root ssh access or --remote-shell. A cluster without TLS needs no
                --cacert, --cert or --key; its status will warn that it is unencrypted.
                Exit codes: 0 done or possible, 1 failed, 2 usage error, 3 cannot be adopted in its current state, 4 stopped midway.
                """,
            options: CommonOptions.standard + [
                Option("name", .text, default: "main", "Name for the cluster. Ignored if the inventory file already exists."),
                Option("cacert", .text, "CA bundle that verifies the members' server certificates."),
                Option("cert", .text, "Client certificate. If authentication is enabled, it must be root's."),
                Option("key", .text, "Private key of the client certificate."),
                Option(
                    "remote-shell", .text, "Command to use instead of ssh to reach a host. HOST in it is replaced by the member's name."),
                Option("yes", .bool, "Adopt the cluster instead of only showing what would be done."),
            ])
    ) { typed in
        do { return try AdoptCommand(typed).run() } catch let error as OperationError {
            TerminalOutput.problem(error.text, of: "adopt")
            return error.code
        } catch {
            TerminalOutput.problem("\(error)", of: "adopt")
            return 1
        }
    }
}

private struct AdoptCommand {
    let values: OptionValues
    let endpoints: [String]
    let path: String
    let credentials: TLSCredentials

    init(_ typed: ParsedCommand) throws(OperationError) {
        values = typed.values
        endpoints = typed.arguments.flatMap { $0.split(separator: ",").map(String.init) }
        path = typed.values.text("file")
        credentials = TLSCredentials(
            trustedCA: typed.values.text("cacert"), certificate: typed.values.text("cert"), key: typed.values.text("key"))
        guard !endpoints.isEmpty else {
            throw OperationError(code: 2, text: "specify an endpoint of the cluster, such as https://10.0.0.11:2379")
        }
        // http:// is for members that have no certificates.
        if !endpoints.allSatisfy({ $0.hasPrefix("http://") }) { try requireCredentials() }
    }

    private func requireCredentials() throws(OperationError) {
        let missing = ["cacert", "cert", "key"].filter { values.text($0).isEmpty }
        guard missing.isEmpty else {
            throw OperationError(
                code: 2,
                text: "missing \(missing.map { "--" + $0 }.joined(separator: ", ")): a TLS cluster requires a client certificate; "
                    + "pass the same files as to etcdctl. For a cluster without TLS, use http:// endpoints")
        }
    }

    func run() throws -> Int32 {
        let there = try FileSystem.exists(path) ? InventoryFile.read(path).inventory : nil
        let name = there?.name ?? values.text("name")
        guard isPlainName(name) else { throw OperationError(code: 2, text: "\"\(name)\" is not a valid name for a cluster") }
        let draft = AdoptionDraft(name, try members())
        if draft.clientsUseTLS { try requireCredentials() }
        let inventory = try there ?? writeDraft(draft)
        show(draft, inventory, isOwn: there != nil)
        guard draft.refusals.isEmpty else {
            TerminalOutput.problem("the cluster cannot be adopted in its current state. Nothing was changed on any host.", of: "adopt")
            return 3
        }
        guard values.bool("yes") else {
            TerminalOutput.data("Nothing was changed on any host. Review \(path), then run the same command with --yes.\n")
            return 0
        }
        return try adopt(draft)
    }

    // MARK: Looking

    private func members() throws -> [AdoptionDraft.Member] {
        let responses = BlockingQueue<Result<[ClusterMember], ClientError>>()
        var configuration = ClientConfiguration(endpoints: endpoints, timeout: .seconds(10))
        configuration.tls = credentials.tls
        let client = try Client(configuration)
        Task {
            do throws(ClientError) { responses.push(.success(try await client.members())) } catch { responses.push(.failure(error)) }
        }
        let found = try responses.takeAll()?.first?.get() ?? []
        client.close()
        let ssh = SSHTransport(remoteShell: values.text("remote-shell"))
        return found.map { member in
            var seen = AdoptionDraft.Member(
                name: member.name, peerURLs: member.peerURLs, clientURLs: member.clientURLs, isLearner: member.isLearner)
            do {
                let host = Inventory.Host(name: member.name, address: seen.address, clientPort: 0, peerPort: 0)
                let response = try ssh.run(host, ["adopt", "inspect"], .object([]))
                let processes = (response["processes"]?.array ?? []).compactMap { EtcdProcess($0) }
                // Several may share a host; without a name etcd is called default.
                seen.process = processes.first { ($0.settings["name"] ?? "default") == member.name }
                if seen.process == nil { seen.problem = "no etcd process with that name is running on \(seen.address)" }
            } catch { seen.problem = (error as? OperationError)?.text ?? "\(error)" }
            return seen
        }
    }

    // MARK: Showing

    /// As a file of the operator's, to be corrected and kept.
    private func writeDraft(_ draft: AdoptionDraft) throws -> Inventory {
        let inventory: Inventory
        do throws(InventoryFile.Failure) { inventory = try InventoryFile.parse(Array(draft.text.utf8), path).inventory } catch {
            let reasons = draft.refusals + error.lines
            throw OperationError(
                code: 3,
                text: "cannot generate a valid inventory for this cluster:\n" + reasons.map { "  \($0)\n" }.joined()
                    + "Nothing was changed.")
        }
        // A draft has no hooks of its own, so these could only have been injected by a value that a host reported.
        guard inventory.hooks.isEmpty else {
            throw OperationError(code: 3, text: "values reported by the hosts would inject hooks into the inventory. Nothing was changed.")
        }
        // What is refused may never become one: nothing is left behind that looks like a cluster.
        if draft.refusals.isEmpty { try FileSystem.write(Array(draft.text.utf8), to: path, mode: 0o644) }
        return inventory
    }

    private func show(_ draft: AdoptionDraft, _ inventory: Inventory, isOwn: Bool) {
        if TerminalOutput.isJSONMode.isSet {
            func list(_ lines: [String]) -> JSONValue { .array(lines.map { .string($0) }) }
            let hosts = inventory.hosts.map { host in
                JSONValue.object([
                    .init("name", .string(host.name)), .init("endpoint", .string(host.clientURL)),
                    .init("unit", host.unit.map { .string($0) } ?? .null), .init("isMember", .bool(host.role == .voter)),
                ])
            }
            return TerminalOutput.json([
                "inventory": .string(path), "hosts": .array(hosts), "refusals": list(draft.refusals), "unknown": list(draft.unknown),
                "remarks": list(draft.remarks),
            ])
        }
        TerminalOutput.data(isOwn ? "using the existing inventory \(path)\n" : "\(path):\n\n\(draft.text)\n")
        let rows = inventory.hosts.map { host in
            host.role == .spare
                ? [host.name, host.clientURL, "-", "enroll an agent (spare host, no member)"]
                : [host.name, host.clientURL, host.unit ?? "?", "enroll an agent; the member is not touched"]
        }
        TerminalOutput.data(TextTable.text([["HOST", "ENDPOINT", "RUN BY", "ACTION"]] + rows))
        for (mark, lines) in [("!", draft.refusals), ("?", draft.unknown), ("-", draft.remarks)] {
            TerminalOutput.data(lines.map { "\(mark) \($0)\n" }.joined())
        }
    }

    // MARK: Doing

    private func adopt(_ draft: AdoptionDraft) throws -> Int32 {
        let file = try InventoryFile.read(path)
        let inventory = file.inventory
        if let unknown = inventory.voters.first(where: { $0.unit == nil }), inventory.engine.binary != nil {
            throw OperationError(
                code: 3,
                text: "cannot determine which service runs the member on \(unknown.name): set unit: NAME.service for that host in \(path)")
        }
        let command = FleetCommand(name: "adopt", words: [], values: values, file: file)
        if !inventory.clientCA.isNone { try saveCredentials(command.directory) }
        let ssh = SSHTransport(remoteShell: values.text("remote-shell"))
        let data = [inventory.dataDirectory] + (inventory.walDirectory.map { [$0] } ?? [])
        for host in inventory.voters {
            let files = (draft.certificates[host.name] ?? [:]).sorted { $0.key < $1.key }
            _ = try ssh.run(
                host, ["adopt", "prepare"],
                .object([
                    .init("cluster", .string(inventory.name)), .init("directory", .string(AdoptionDraft.directory(inventory.name))),
                    .init("files", .object(files.map { .init($0.key, .string($0.value)) })),
                    .init("data", .array(data.map { .string($0) })),
                ]))
        }
        let enrolled = try EnrollCommand(
            file: file, directory: command.directory, hosts: [], remoteShell: values.text("remote-shell"), release: ""
        )
        .run()
        guard enrolled == 0 else { return enrolled }
        return command.run { _, fleet throws(OperationError) in
            try await fleet.wait(seconds: 30, "not all agents are reachable") {
                await fleet.agents.observe(fleet.inventory.hosts.map(\.name), fleet.cluster).count == fleet.inventory.hosts.count
            }
            try await fleet.run(AdoptionProcedure())
            let isPod = fleet.inventory.voters.contains(where: \.isMonitoredOnly)
            let next = isPod ? "see docs/how-to/kubernetes.md" : "covey migrate --to covey"
            fleet.events.log("cluster adopted; check it: covey status. To migrate it to Covey: \(next)")
            return 0
        }
    }

    /// The operator is who has been the operator so far.
    private func saveCredentials(_ directory: StateDirectory) throws {
        try FileSystem.makeDirectories(directory.client)
        for (from, name, mode) in [
            (credentials.trustedCA, "ca.crt", UInt32(0o644)), (credentials.certificate, "client.crt", 0o644),
            (credentials.key, "client.key", 0o600),
        ] {
            try FileSystem.write(try FileSystem.read(from), to: "\(directory.client)/\(name)", mode: mode)
        }
    }
}
