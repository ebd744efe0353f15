// `covey connect`: sets up a connector on an application's host, and prints what the application and the inventory need.

import Advice
import AgentProtocol
import CLI
import Crypto
import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Rules

package struct ConnectCommand {
    package static let subcommand = Subcommand(
        Command(
            "connect", "NAME MEMBER", "give an application on this host a connection that outlives the members",
            description: """
                Run it with sudo on the application's host. It installs the unit covey-connector@NAME, which offers a local endpoint that
                follows the members, and keeps the application's certificate and CAs current. The key never leaves this host.
                It prints the application's configuration, and on standard error an entry for the inventory. The application has
                access once an operator has applied that.
                MEMBER is the address of any member. For a further cluster on the same hosts, add the port of its agents' metrics.
                Running it again keeps the key, and prints the same.
                """,
            options: [
                Option(
                    "kind", .text, default: "generic", "The kind of application: generic, kubernetes or patroni.",
                    choices: Application.Kind.allCases.map(\.rawValue)),
                Option("user", .text, "The user who runs the application, and may read the key. Leave it out for root."),
                Option("port", .unsigned(bits: 16), "The local port. Default: 23790 for Kubernetes, or else the next free one."),
                Option("directory", .text, "Only prepare this directory, and install no unit, as for a container."),
                Option("serve", .bool, "Run the connector of --directory in the foreground."),
                Option("remove", .bool, "Stop the connector NAME, and delete its unit and its key."),
            ]),
        unusedOptions: [
            .requires("directory", "serve"), .conflicts("directory", "user", "remove"), .conflicts("serve", "kind", "port"),
            .conflicts("remove", "kind", "port", "user"),
        ]
    ) { typed in
        do {
            try run(typed)
            return 0
        } catch { return CommandFailure.report(error, of: typed.name) }
    }

    private static let firstPort = 23_790

    private let name: String
    private let values: OptionValues
    /// Nil if only a directory is prepared.
    private let unit: ConnectorUnit?
    private let directory: ConnectorDirectory

    private static func run(_ typed: ParsedCommand) throws {
        let values = typed.values
        let words = typed.arguments
        let given = values.isSet("directory") ? ConnectorDirectory(path: StateDirectory.absolute(values.text("directory"))) : nil
        if values.bool("serve"), let given { return try ConnectorDaemon.run(given) }
        guard let name = words.first, ValidatedName(name) != nil, name != "root", words.count == (values.bool("remove") ? 1 : 2) else {
            throw OperationError(.usage, text: "specify the application's name (\(ValidatedName.allowed)), and the address of a member")
        }
        if let given { return try Self(name: name, values: values, unit: nil, directory: given).connect(to: words[1]) }
        let unit = try ConnectorUnit(name, user: values.isSet("user") ? values.text("user") : nil)
        guard !values.bool("remove") else { return try unit.remove() }
        try Self(name: name, values: values, unit: unit, directory: unit.directory).connect(to: words[1])
    }

    private func connect(to member: String) throws {
        let old = try unit.map { try $0.load() } ?? directory.load()
        guard let kind = Application.Kind(rawValue: values.isSet("kind") ? values.text("kind") : old?.kind ?? "generic") else {
            throw OperationError(.usage, text: "--kind must be generic, kubernetes or patroni")
        }
        let bulletin = try fetchBulletin(member, connector: old?.id ?? "")
        if let old, old.uid != bulletin.uid || old.application != name {
            throw OperationError(
                .refused, text: "\(directory.path) connects \(old.application) to cluster \(old.cluster) (\(old.uid)). Remove it first")
        }
        var state = try self.state(old, kind, bulletin)
        state.port = UInt64(try port(kind, old: old.map { Int($0.port) }))
        if let unit {
            try unit.install(state, isChanged: state != old)
        } else {
            try FileSystem.makeDirectories(directory.path)
            try directory.save(state)
        }
        show(state, kind, isAdmitted: !state.certificate.isEmpty && !bulletin.certificate.isEmpty)
    }

    /// A spare has no CA to show, but knows the members.
    private func fetchBulletin(_ member: String, connector: String) throws -> AgentPB.ConnectorBulletin {
        guard !member.contains("/"), AddressText.isIP(member) || HostPort.split(member)?.port != "2379" else {
            throw OperationError(.usage, text: "specify only the member's address, without a scheme or its client port")
        }
        let hasPort = !AddressText.isIP(member) && HostPort.split(member) != nil
        let agent = hasPort ? member : "\(AddressText.inURL(member)):\(AgentInstance.first.metricsPort)"
        let first: AgentPB.ConnectorBulletin
        do { first = try .fetch(from: agent, connector: connector) } catch {
            throw OperationError(.refused, text: "the agent at \(agent) cannot be asked: \(error)\nCheck the address, and any firewall")
        }
        func isOfMember(_ agent: String) -> Bool { first.members.contains { HostPort.split($0)?.host == HostPort.split(agent)?.host } }
        // The others may be unreachable, which matters only if all of them are.
        let others = first.agents.filter(isOfMember).mapOnThreads { try AgentPB.ConnectorBulletin.fetch(from: $0, connector: connector) }
            .compactMap { try? $0.get() }
        guard !others.isEmpty, let usable = (others + [first]).first(where: { !$0.ca.isEmpty && $0.uid == first.uid }) else {
            throw OperationError(
                .refused,
                text: "cluster \(first.cluster.reported) has no members with TLS whose agents this host can reach at their own addresses "
                    + "(\(first.agents.joined(separator: ", ").reported))")
        }
        return usable
    }

    /// The entry stays the same for as long as the cluster's CA can be traced back to the one that it names.
    private func state(_ old: AgentPB.ConnectorState?, _ kind: Application.Kind, _ bulletin: AgentPB.ConnectorBulletin) throws
        -> AgentPB.ConnectorState
    {
        let ca = try Certificate.chain(pem: bulletin.ca, source: "the cluster's CA")[0]
        var state = try old ?? AgentPB.ConnectorState(application: name, uid: bulletin.uid, key: PrivateKey.generate().pem)
        if old != nil { try state.update(from: bulletin, isAccepted: true) }
        let isTrusted = try old != nil && Certificate.chain(pem: state.bundle).contains { $0.fingerprint == ca.fingerprint }
        if !isTrusted || kind.usesPassword == state.password.isEmpty {
            let secret = kind.usesPassword ? try ApplicationCertificates.newPassword() : (password: "", hash: "")
            let key = try PrivateKey(pem: state.key).publicPEM
            guard let entry = ConnectorEntry(publicKeyPEM: key, caFingerprint: ca.fingerprint, passwordHash: secret.hash, application: name)
            else {
                throw OperationError(text: "\(directory.path) has a key of another type than P-256")
            }
            state = .init(application: name, uid: state.uid, key: state.key, password: secret.password, entry: entry.text, bundle: ca.pem)
            if old != nil {
                let edit =
                    kind.usesPassword ? "give the application the NEW USER AND PASSWORD below, and restart it" : "RESTART the application"
                TerminalOutput.error("! the entry has changed, so this host has no access until you apply the new one. Then \(edit)\n")
            }
        }
        state.kind = kind.rawValue
        state.cluster = bulletin.cluster.reported
        state.agents = bulletin.agents
        state.members = bulletin.members
        state.clusterId = bulletin.clusterId
        return state
    }

    /// All nodes of a control plane share one configuration, and so one port.
    private func port(_ kind: Application.Kind, old: Int?) throws -> Int {
        let fixed = values.isSet("port") ? Int(values.unsigned("port")) : old ?? (kind == .kubernetes ? Self.firstPort : nil)
        if let old, fixed == old { return old }
        guard unit == nil || fixed ?? Self.firstPort >= 1_024 else {
            throw OperationError(.usage, text: "--port must be at least 1024, because a connector has no privileges")
        }
        let reserved = try unit?.portsOfOthers() ?? []
        func isFree(_ port: Int) -> Bool {
            guard port > 0, !reserved.contains(port), let address = SocketAddress.literal(host: "127.0.0.1", port: String(port)) else {
                return false
            }
            return bestEffort { close(try Socket.listen(address)) } != nil
        }
        guard let port = (fixed.map { [$0] } ?? Array(Self.firstPort + 1..<Self.firstPort + 100)).first(where: isFree) else {
            throw OperationError(.refused, text: "port \(fixed ?? Self.firstPort + 1) of 127.0.0.1 is not free. Choose another with --port")
        }
        return port
    }

    private func show(_ state: AgentPB.ConnectorState, _ kind: Application.Kind, isAdmitted: Bool) {
        var configuration = ApplicationConfiguration(
            kind, cluster: state.cluster, endpoints: ["https://127.0.0.1:\(state.port)"], files: directory.files)
        configuration.login = state.login
        configuration.isLocal = true
        let text = configuration.text(quoting: ShellQuoting.quoted)
        let hostName = CurrentProcess.text("/proc/sys/kernel/hostname").lowercased().prefix { $0.isLetter || $0.isNumber || $0 == "-" }
        let host = ValidatedName(String(hostName))?.description ?? "host-\(state.id.prefix(6))"
        guard !values.asJSON else {
            return TerminalOutput.json([
                "name": .string(name), "host": .string(host), "entry": .string(state.entry), "configuration": .string(text),
                "variables": .object(configuration.variables.map { .init($0.key, .string($0.value)) }),
            ])
        }
        TerminalOutput.data(text)
        guard !isAdmitted else { return TerminalOutput.error("The inventory has admitted this host: \(state.entry)\n") }
        let prefix = kind == .patroni ? "/service/\(name)/" : "/\(name)/"
        let keys = kind == .kubernetes ? "" : "      write: [\(prefix)]\(kind == .patroni ? "    # Patroni's namespace and scope" : "")\n"
        TerminalOutput.error(
            """
            To admit this host, add this to the spec of cluster \(state.cluster), and run \(Remedy.apply). It has no secrets.

              applications:
                \(name):
                  kind: \(kind)
            \(keys)      connectors:
                    \(host): \(state.entry)

            """)
    }
}
