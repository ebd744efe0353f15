// `covey enroll HOST`: gives the agent of a host its identity. It reaches the host over ssh, which has then checked the host's key
// and the operator's. `--remote-shell` names another command that can run programs on the host.
//
// It runs `covey agent join` there twice: the first call makes a key and returns a request, the second receives the certificate.
// Names and addresses in the certificate come from the inventory.

import AgentAPI
import CLI
import Certificates
import Crypto
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives

extension Subcommand {
    static let enroll = Subcommand.onInventory(
        Command(
            "enroll", "[HOST...]",
            "issue agent certificates to hosts, over ssh or with a token. Default: all hosts in the inventory",
            description: """
                With --token, no connection is made to the hosts. Instead, a command is printed to run on each of them. It contains a
                short-lived, single-use token for that host, and the fingerprint of the agent CA. Covey then waits until all hosts
                have joined.
                """,
            options: CommonOptions.standard + [
                Option("token", .bool, "Print a command to run on each host, then wait for the hosts to join."),
                Option("listen", .text, default: "0.0.0.0:2376", "ADDRESS:PORT to listen on for hosts that join with a token."),
                Option("advertise", .text, "ADDRESS:PORT that hosts should connect to, if it differs from --listen."),
                Option("ttl", .duration, default: "15m0s", "How long tokens are valid, at most one day."),
                Option(
                    "remote-shell", .text, "Command to use instead of ssh to reach a host. HOST in it is replaced by the host's name."
                ),
                Option(
                    "release", .text, "For a host enrolled with another CA: the token that `covey agent release` printed there."),
            ]),
        unusedOptions: [.requires("token", "listen", "advertise", "ttl"), .conflicts("token", "remote-shell")]
    ) { command in
        let values = command.values
        var enroll = EnrollCommand(
            file: command.file, directory: command.directory, hosts: command.words, remoteShell: values.text("remote-shell"),
            release: values.text("release"))
        if values.bool("token") {
            let seconds = values.duration("ttl") / GoDuration.second
            guard (1...86_400).contains(seconds) else {
                TerminalOutput.problem("--ttl must be at least a second and at most a day", of: "enroll")
                return 2
            }
            enroll.token = .init(listen: values.text("listen"), advertise: values.text("advertise"), seconds: Int64(seconds))
        }
        let enrollment = enroll
        return command.reportingFailureSync { () throws(OperationError) in try enrollment.run() }
    }
}

struct EnrollCommand {
    let file: InventoryFile
    let directory: StateDirectory
    let hosts: [String]
    /// The command that runs `covey agent join` on the host; empty for ssh to root at the host's address.
    let remoteShell: String
    /// The token of a host that belongs to another authority; otherwise empty.
    let release: String
    /// How to serve hosts that join with a token; nil when they are enrolled over ssh.
    var token: Token?

    struct Token {
        var listen: String
        var advertise: String
        var seconds: Int64
    }

    func run() throws(OperationError) -> Int32 {
        let events = ProgressLog(nameWidth: file.inventory.hosts.map(\.name.count).max() ?? 0)
        do {
            let names = hosts.isEmpty ? file.inventory.hosts.map(\.name) : hosts
            if let unknown = names.first(where: { name in !file.inventory.hosts.contains { $0.name == name } }) {
                throw OperationError(code: 2, text: "\(unknown) is not a host in \(file.path)")
            }
            guard release.isEmpty || names.count == 1 else {
                throw OperationError(code: 2, text: "--release applies to exactly one host; specify it")
            }
            let wanted = file.inventory.hosts.filter { names.contains($0.name) }
            // The hosts are asked first. If they belong to somebody else, this must not create an authority that looks like theirs.
            let requests = token == nil ? try wanted.map(request) : []
            try checkNoExistingCA()
            let caSet = try ClusterCAs.creatingIfMissing(directory, file.inventory)
            for event in caSet.events { events.log(event) }
            if let token {
                return try EnrollmentServer.run(
                    caSet, wanted, listen: token.listen, advertise: token.advertise, seconds: token.seconds, events)
            }
            for (host, pem) in zip(wanted, requests) {
                try install(host, pem, caSet)
                AuditCheckpoints.markReenrolled(host.name, in: directory)
                events.log(host.name, "enrolled: agent on \(host.address) port \(HostRecord.defaultPort)")
            }
            return 0
        } catch let error as OperationError { throw error } catch { throw OperationError(text: "\(error)") }
    }

    /// If agents answer, there is already an authority, and this machine does not have it. New hosts cannot show this.
    private func checkNoExistingCA() throws {
        guard !ClusterCAs.areOnThisMachine(directory), release.isEmpty else { return }
        for host in file.inventory.hosts {
            var probe = HandshakeProbe(trustedCA: "", certificate: "", key: "", usesHTTP2: true)
            probe.timeout = 1_000_000_000
            probe.verifies = false
            // A host that shows no certificate belongs to nobody, as far as this machine can tell.
            guard let shown = try? probe.handshake(host.address, HostRecord.defaultPort, name: host.address, confirmed: false),
                shown.commonName.hasPrefix(AgentIdentity.commonName(""))
            else { continue }
            throw OperationError(
                code: 3,
                text: """
                    cluster \(file.inventory.name) already exists: the agent on \(host.name) is enrolled with \(shown.issuer), and this \
                    machine does not have that CA (\(directory.pki)). Nothing was changed.
                    To manage the cluster from here: covey operator request. To enroll hosts, use the machine that has the CA.
                    """)
        }
    }

    /// Has the host create a key and a certificate request.
    private func request(_ host: Inventory.Host) throws -> [UInt8] {
        let record = HostRecord(name: host.name, address: host.address, port: HostRecord.defaultPort)
        // An authority that cannot be read counts as missing. The host then decides whether it already belongs to one.
        let own = (try? Certificate.load(directory.pki + "/agent-ca.crt").first).map(CAFingerprint.of) ?? ""
        let input = (record.json.members ?? []) + [.init("pin", .string(own)), .init("release", .string(release))]
        let response = try runOnHost(host, "request", .object(input))
        guard let pem = response["request"]?.string else {
            throw OperationError(text: "\(host.name) did not return a certificate signing request")
        }
        return Array(pem.utf8)
    }

    private func install(_ host: Inventory.Host, _ pem: [UInt8], _ caSet: ClusterCAs) throws {
        let leaf = try caSet.issueAgent(host, pem)
        let ca = caSet.agents.certificate
        _ = try runOnHost(
            host, "install",
            .object([
                .init("certificate", .string(String(decoding: leaf.pem, as: UTF8.self))),
                .init("ca", .string(String(decoding: caSet.bundle(.agent), as: UTF8.self))),
                .init("pin", .string(Hexadecimal.encode(ca.fingerprint))), .init("release", .string(release)),
            ]))
    }

    private func runOnHost(_ host: Inventory.Host, _ phase: String, _ input: JSONValue) throws -> JSONValue {
        try SSHTransport(remoteShell: remoteShell).run(host, ["join", phase], input)
    }
}
