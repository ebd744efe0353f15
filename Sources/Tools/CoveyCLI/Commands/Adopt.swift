// `covey adopt`: starts managing a running etcd cluster as it is.
//
//     inspect   read the member list, and the settings of the server on each host
//     draft     generate the inventory, and report what is unknown or prevents adoption (`AdoptionDraft`)
//     --yes     enroll agents and write their records (`AdoptionProcedure`); no member is stopped, started or changed
//
// Without --yes only the local inventory file is written. The command can be repeated at any time.

import Advice
import CLI
import CoveyClient
import Crypto
import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Rules

extension Subcommand {
    static let adopt = Subcommand(
        Command(
            "adopt", "ENDPOINT...", "start managing a running etcd cluster, without restarting it",
            description: """
                Inspects the members and their hosts, writes an inventory that describes the cluster, and shows what it would do.
                With --yes, it enrolls an agent on each host. The members keep running under their own units, and Covey manages
                health checks, certificates, backups and member replacement. You can run `covey migrate --to covey` at any later time.
                Covey must be installed on the hosts, and you need SSH access with sudo, or --remote-shell. A cluster without TLS
                needs no --cacert, --cert or --key; its status will warn that it is unencrypted.
                Exit codes: 0 done or possible, 1 failed, 2 usage error, 3 cannot be adopted in its current state, 4 stopped midway.
                """,
            options: CommonOptions.standard + [
                Option("name", .text, default: "main", "Name for the cluster. Ignored if the inventory file already exists."),
                Option("cacert", .text, "CA bundle that verifies the members' server certificates."),
                Option("cert", .text, "Client certificate. If authentication is enabled, it must be root's."),
                Option("key", .text, "Private key of the client certificate."),
                Option("ssh-user", .text, "The SSH user: root, or one who may use sudo."),
                Option("ssh-port", .text, "The SSH port."), Option("ssh-key", .text, "The SSH private key."),
                Option("ssh-jump", .text, "The SSH jump host, as USER@HOST:PORT."),
                Option(
                    "remote-shell", .text, "Command to use instead of ssh to reach a host. HOST in it is replaced by the member's name."),
                Option("yes", .bool, "Adopt the cluster instead of only showing what would be done."),
            ])
    ) { typed in
        do { return try AdoptCommand(typed).run() } catch {
            return CommandFailure.report(error, of: "adopt")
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
            throw OperationError(.usage, text: "specify an endpoint of the cluster, such as https://10.0.0.11:2379")
        }
        // http:// is for members that have no certificates.
        if !endpoints.allSatisfy({ $0.hasPrefix("http://") }) { try requireCredentials() }
    }

    private func requireCredentials() throws(OperationError) {
        let missing = ["cacert", "cert", "key"].filter { values.text($0).isEmpty }
        guard missing.isEmpty else {
            throw OperationError(
                .usage,
                text: "missing \(missing.map { "--" + $0 }.joined(separator: ", ")): a TLS cluster requires a client certificate; "
                    + "pass the same files as to etcdctl. For a cluster without TLS, use http:// endpoints")
        }
    }

    func run() throws -> Int32 {
        let existing = try FileSystem.exists(path) ? InventoryFile.read(path).inventory : nil
        let name = existing?.name ?? values.text("name")
        guard ValidatedName(name) != nil else { throw OperationError(.usage, text: "\"\(name)\" is not a valid name for a cluster") }
        let (settings, sshLine) = try sshSettings(existing)
        let ssh = SSHTransport(settings, inventoryPath: path, remoteShell: values.text("remote-shell"))
        let members = try members(of: name, ssh, existing)
        let isInspected = members.allSatisfy { $0.process != nil }
        var draft = AdoptionDraft(name, members, ssh: sshLine)
        if let existing { draft.compare(with: existing, at: path) }
        if draft.clientsUseTLS { try requireCredentials() }
        let inventory = try existing ?? writeDraft(draft)
        show(draft, inventory, isOwn: existing != nil)
        guard draft.refusals.isEmpty else {
            let access = isInspected ? "" : "\nEvery host needs Covey installed, and SSH with sudo: see --ssh-user and --ssh-key."
            TerminalOutput.problem("the cluster cannot be adopted in its current state. Nothing was changed.\(access)", of: "adopt")
            return 3
        }
        guard values.bool("yes") else {
            TerminalOutput.data("Nothing was changed on any host. Review \(path), then run the same command with --yes.\n")
            return 0
        }
        return try adopt(draft)
    }

    // MARK: Inspecting

    /// The settings from the options or the existing inventory, and the line that a new inventory needs for them.
    private func sshSettings(_ existing: Inventory?) throws -> (SSHSettings, line: String) {
        let given = ["user", "port", "key", "jump"].filter { values.isSet("ssh-" + $0) }.map { key in
            let value = values.text("ssh-" + key)
            return (key, key == "key" && !value.hasPrefix("~") ? StateDirectory.absolute(value) : value)
        }
        guard !given.isEmpty else { return (existing?.ssh ?? SSHSettings(), "") }
        // The options are validated like the settings that they become.
        let sample = StarterInventory(name: "main", addresses: ["192.0.2.1"], uid: ClusterCommand.newUID(), ssh: given)
        let settings: SSHSettings
        do throws(InventoryFile.Failure) { settings = try InventoryFile.parse(Array(sample.text.utf8), "SSH options").inventory.ssh } catch
        {
            throw OperationError(.usage, text: error.description)
        }
        guard existing == nil || existing?.ssh == settings else {
            throw OperationError(
                .usage, text: "the SSH options differ from spec.ssh in \(path). Omit them, or set there:\n\(sample.sshLine)")
        }
        return (settings, sample.sshLine)
    }

    private func members(of cluster: String, _ ssh: SSHTransport, _ existing: Inventory?) throws -> [AdoptionDraft.Member] {
        let urls = endpoints.compactMap { try? URLList.parseOne($0.contains("://") ? $0 : "https://" + $0) }.filter { !$0.isUnix }
        let hosts = urls.map { url in
            let listed = existing?.hosts.first { $0.address == url.host }
            return listed ?? Inventory.Host(name: "endpoint", address: url.host, clientPort: 0, peerPort: 0)
        }
        SSHRouter.shared.add(hosts, of: nil, ssh)
        SSHRouter.shared.prepare()
        let responses = BlockingQueue<Result<[ClusterMember], ClientError>>()
        var configuration = ClientConfiguration(endpoints: endpoints, timeout: .seconds(10))
        configuration.tls = credentials.tls
        // Newer releases of etcd show their members only to a user.
        if let login = ProcessEnvironment["ETCDCTL_USER"], let colon = login.firstIndex(of: ":") {
            configuration.credentials = .init(user: String(login[..<colon]), password: String(login[colon...].dropFirst()))
        }
        let client = try Client(configuration)
        Task {
            do throws(ClientError) { responses.push(.success(try await client.members())) } catch { responses.push(.failure(error)) }
        }
        let response = responses.takeAll()?.first
        client.close()
        // The client reports only its deadline if there is no route, directly or over SSH.
        if case .failure? = response, let url = urls.first, let port = Int(url.port) {
            do throws(SystemError) { close(try Socket.open(url.host, port, timeout: 10_000_000_000)) } catch {
                throw OperationError(text: "cannot connect to \(url.host) port \(port): \(error.reason)")
            }
        }
        if case .failure(let error)? = response, "\(error)".contains("user name is empty") {
            throw OperationError(
                .refused,
                text: "authentication is on, and no certificate names a user. Set ETCDCTL_USER=USER:PASSWORD, and run the command again")
        }
        let found = try response?.get() ?? []
        let members = found.map {
            AdoptionDraft.Member(name: $0.name, peerURLs: $0.peerURLs, clientURLs: $0.clientURLs, isLearner: $0.isLearner)
        }
        // No command runs unless the whole member list is valid. The draft reports what is wrong with it.
        let isValid = members.allSatisfy { $0.destination != nil }
        return members.map { member in
            if isValid { return EtcdInspection(member, of: cluster, ssh).member }
            var member = member
            member.problem = "not inspected, because the member list has an invalid name or peer URL"
            return member
        }
    }

    // MARK: Showing

    /// Writes the draft as the operator's inventory file, unless adoption is refused.
    private func writeDraft(_ draft: AdoptionDraft) throws -> Inventory {
        let inventory: Inventory
        do throws(InventoryDocument.Failure) { inventory = try InventoryDocument(parsing: draft.text, name: path).inventory } catch {
            let reasons = draft.refusals + error.lines
            throw OperationError(
                .refused,
                text: "cannot generate a valid inventory for this cluster:\n" + reasons.map { "  \($0)\n" }.joined())
        }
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
                "inventory": .string(path), "hosts": .array(hosts), "refusals": list(draft.refusals),
                "remarks": list(draft.remarks),
            ])
        }
        if isOwn || draft.refusals.isEmpty {
            TerminalOutput.data(isOwn ? "using the existing inventory \(path)\n" : "\(path):\n\n\(draft.text)\n")
        }
        let rows = inventory.hosts.map { host in
            host.role == .spare
                ? [host.name, host.clientURL, "-", "enroll an agent (spare host, no member)"]
                : [host.name, host.clientURL, host.unit ?? "?", "enroll an agent; the member is not touched"]
        }
        TerminalOutput.data(TextTable.text([["HOST", "ENDPOINT", "RUN BY", "ACTION"]] + rows))
        for (mark, lines) in [("!", draft.refusals), ("-", draft.remarks)] {
            TerminalOutput.data(lines.map { "\(mark) \($0)\n" }.joined())
        }
    }

    // MARK: Adopting

    private func adopt(_ draft: AdoptionDraft) throws -> Int32 {
        let file = try InventoryFile.read(path)
        let inventory = file.inventory
        if let unknown = inventory.voters.first(where: { $0.unit == nil }), inventory.engine.binary != nil {
            throw OperationError(
                .refused,
                text: "cannot determine which service runs the member on \(unknown.name): set unit: NAME.service for that host in \(path)")
        }
        let command = try ClusterCommand(name: "adopt", words: [], values: values, file: file).withUID(nil)
        try command.directory.create()
        if !inventory.clientCA.isNone { try saveCredentials(command.directory) }
        let ssh = SSHTransport(command.file, command.directory, remoteShell: values.text("remote-shell"))
        for host in inventory.voters {
            let files = (draft.certificates[host.name] ?? [:]).sorted { $0.key < $1.key }
            _ = try ssh.run(
                host, ["adopt", "prepare"],
                .object([
                    .init("cluster", .string(inventory.name)), .init("peerPort", .number(host.peerPort)),
                    .init("files", .object(files.map { .init($0.key, .string($0.value)) })),
                ]))
            CommandFailure.note(.preparations)
        }
        _ = try EnrollCommand(
            file: command.file, directory: command.directory, hosts: [], remoteShell: values.text("remote-shell"), release: ""
        )
        .run()
        return command.run { _, session throws(OperationError) in
            try await session.poll(seconds: 30, "not all agents are reachable") {
                await session.reader.observe(.hosts, policy: .probe).unreachable.isEmpty
            }
            try await session.coordinator.run(AdoptionProcedure())
            RecoveryKit.writeAfterBootstrap(command, session)
            let isPod = session.inventory.voters.contains(where: \.isMonitoredOnly)
            let next = isPod ? "see docs/how-to/kubernetes.md" : Remedy.migrate(engine: "covey").description
            session.console.log("cluster adopted; check it: \(Remedy.show(.status)). To migrate it to Covey: \(next)")
            return 0
        }
    }

    /// The operator keeps using the client certificate of the adopted cluster.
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
