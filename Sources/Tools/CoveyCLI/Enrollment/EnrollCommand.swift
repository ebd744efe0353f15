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

extension Verb {
    static let enroll = Verb.onInventory(
        Command(
            "enroll", "[HOST...]",
            "issue agent certificates to hosts, over ssh or with a token. Default: all hosts in the inventory",
            description: """
                With --token, no connection is made to the hosts. Instead, a command is printed to run on each of them. It contains a
                short-lived, single-use token for that host, and the fingerprint of the agent CA. Covey then waits until all hosts
                have joined.
                """,
            options: Options.usual + [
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
        pointless: [.without("token", "listen", "advertise", "ttl"), .beside("token", "remote-shell")]
    ) { command in
        let values = command.values
        var enroll = EnrollCommand(
            file: command.file, folder: command.folder, hosts: command.words, through: values.text("remote-shell"),
            release: values.text("release"))
        if values.bool("token") {
            let seconds = values.duration("ttl") / GoDuration.second
            guard (1...86_400).contains(seconds) else {
                Output.problem("--ttl must be at least a second and at most a day", of: "enroll")
                return 2
            }
            enroll.token = .init(listen: values.text("listen"), advertise: values.text("advertise"), seconds: Int64(seconds))
        }
        let order = enroll
        return command.reported { () throws(FleetFailure) in try order.run() }
    }
}

struct EnrollCommand {
    let file: InventoryFile
    let folder: StateFolder
    let hosts: [String]
    /// The command that runs `covey agent join` on the host; empty for ssh to root at the host's address.
    let through: String
    /// The token of a host that belongs to another authority; otherwise empty.
    let release: String
    /// How to serve hosts that join with a token; nil when they are enrolled over ssh.
    var token: Token?

    struct Token {
        var listen: String
        var advertise: String
        var seconds: Int64
    }

    func run() throws(FleetFailure) -> Int32 {
        let events = EventLines(nameWidth: file.inventory.hosts.map(\.name.count).max() ?? 0)
        do {
            let names = hosts.isEmpty ? file.inventory.hosts.map(\.name) : hosts
            if let unknown = names.first(where: { name in !file.inventory.hosts.contains { $0.name == name } }) {
                throw FleetFailure(code: 2, text: "\(unknown) is not a host in \(file.path)")
            }
            guard release.isEmpty || names.count == 1 else {
                throw FleetFailure(code: 2, text: "--release applies to exactly one host; specify it")
            }
            let wanted = file.inventory.hosts.filter { names.contains($0.name) }
            // The hosts are asked first. If they belong to somebody else, this must not create an authority that looks like theirs.
            let requests = token == nil ? try wanted.map(request) : []
            try refuseSecondAuthority()
            let authorities = try FleetAuthorities.making(folder, file.inventory)
            for event in authorities.events { events.tell(event) }
            if let token {
                return try EnrolmentServer.run(
                    authorities, wanted, listen: token.listen, advertise: token.advertise, seconds: token.seconds, events)
            }
            for (host, pem) in zip(wanted, requests) {
                try install(host, pem, authorities)
                AuditMemory(folder).enrolled(host.name)
                events.tell(host.name, "enrolled: agent on \(host.address) port \(HostRecord.defaultPort)")
            }
            return 0
        } catch let error as FleetFailure { throw error } catch { throw FleetFailure(text: "\(error)") }
    }

    /// If agents answer, there is already an authority, and this machine does not have it. New hosts cannot show this.
    private func refuseSecondAuthority() throws {
        guard !FleetAuthorities.areHere(folder), release.isEmpty else { return }
        for host in file.inventory.hosts {
            var probe = HandshakeProbe(trustedCA: "", certificate: "", key: "", speaksHTTP2: true)
            probe.limit = 1_000_000_000
            probe.verifies = false
            // A host that shows no certificate belongs to nobody, as far as this machine can tell.
            guard let shown = try? probe.shake(host.address, HostRecord.defaultPort, name: host.address, confirmed: false),
                shown.commonName.hasPrefix(AgentIdentity.commonName(""))
            else { continue }
            throw FleetFailure(
                code: 3,
                text: """
                    cluster \(file.inventory.name) already exists: the agent on \(host.name) is enrolled with \(shown.issuer), and this \
                    machine does not have that CA (\(folder.pki)). Nothing was changed.
                    To manage the cluster from here: covey operator request. To enroll hosts, use the machine that has the CA.
                    """)
        }
    }

    /// Has the host create a key and a certificate request.
    private func request(_ host: Inventory.Host) throws -> [UInt8] {
        let record = HostRecord(name: host.name, address: host.address, port: HostRecord.defaultPort)
        // An authority that cannot be read counts as missing. The host then decides whether it already belongs to one.
        let own = (try? Certificate.load(folder.pki + "/agent-ca.crt").first).map(AuthorityPin.of) ?? ""
        let input = (record.json.members ?? []) + [.init("pin", .string(own)), .init("release", .string(release))]
        let answer = try ask(host, "request", .object(input))
        guard let pem = answer["request"]?.string else {
            throw FleetFailure(text: "\(host.name) did not return a certificate signing request")
        }
        return Array(pem.utf8)
    }

    private func install(_ host: Inventory.Host, _ pem: [UInt8], _ authorities: FleetAuthorities) throws {
        let leaf = try authorities.issueAgent(host, pem)
        let authority = authorities.agents.certificate
        _ = try ask(
            host, "install",
            .object([
                .init("certificate", .string(String(decoding: leaf.pem, as: UTF8.self))),
                .init("authority", .string(String(decoding: authorities.bundle(.agent), as: UTF8.self))),
                .init("pin", .string(Hexadecimal.encode(authority.fingerprint))), .init("release", .string(release)),
            ]))
    }

    private func ask(_ host: Inventory.Host, _ phase: String, _ input: JSONValue) throws -> JSONValue {
        try HostDoor(through: through).ask(host, ["join", phase], input)
    }
}
