// `covey certs verify`: shows which certificates the members' ports present, as seen from every host.

import AgentProtocol
import CLI
import IO
import Inventory
import JSON
import Operations
import Rules

extension Subcommand {
    static let verifyCertificates = Subcommand.onCluster(
        Command(
            "verify", CommonOptions.inventory, "test TLS handshakes from every host to every port of every other",
            description: "Exit codes: 0 all succeed, 1 some do not.", options: CommonOptions.standard)
    ) { command, session throws(OperationError) in try await HandshakeMatrix(session: session).verify(asJSON: command.values.asJSON) }
}

private struct HandshakeMatrix {
    let session: OperatorSession

    /// Connects from this machine to the client ports, and from every host to all ports.
    private func handshakes(_ hosts: [Inventory.Host], _ prober: ConnectivityProber) async -> [ConnectivityProber.Result] {
        let targets = hosts.flatMap { prober.ports(of: $0) }
        // After `covey host enroll --reclaim`, this machine has no client certificate until the client CA has been rotated.
        let hasCertificate = session.identity.certificates.contains { $0.name == "client" }
        let direct = hasCertificate ? targets.filter { $0.role == CARole.client.rawValue } : []
        let credentials = session.identity.toMembers
        let probe = HandshakeProbe(trustedCA: credentials.trustedCA, certificate: credentials.certificate, key: credentials.key)
        let handshakes = await direct.concurrentMap { target in await runBlocking { LinuxNetwork().reach(target, with: probe) } }
        let own = zip(direct, handshakes).map {
            ConnectivityProber.Result(from: "operator", target: $0, handshake: $1)
        }
        return own + (await hosts.concurrentMap { await prober.probe(from: $0.name, targets) }).joined()
    }

    func verify(asJSON: Bool) async throws(OperationError) -> Int32 {
        let view = await session.reader.observe(.hosts)
        let membership = try session.coordinator.checking { try view.activeMembership() }
        let hosts = (view.record?.hosts ?? []).filter { membership.member(named: $0.name) != nil }
        let inventory = view.record?.inventory.inventory ?? session.inventory
        guard !CARole.inUse(inventory).isEmpty else {
            throw OperationError(.refused, text: "nothing to test: \(inventory.unencryptedTrafficWarning ?? "")")
        }
        let checks = await handshakes(hosts, ConnectivityProber(session.agents, inventory))
        var rows = [["FROM", "TO", "PORT", "SERIAL", "RESIDUAL TIME", "RESULT"]]
        for check in checks {
            let shown = check.handshake
            rows.append([
                check.from, check.target.host, "\(check.target.role) \(check.target.port)",
                shown.serial.isEmpty ? "-" : String(shown.serial.prefix(16)),
                shown.serial.isEmpty ? "-" : CertificateTimeFormat.left(shown.notAfter),
                shown.failure.isEmpty ? "ok" : "FAILED: \(shown.failure)",
            ])
        }
        let failed = checks.count(where: { !$0.handshake.failure.isEmpty })
        if asJSON {
            let all = checks.map { check in
                JSONValue.object([
                    .init("from", .string(check.from)), .init("to", .string(check.target.host)), .init("role", .string(check.target.role)),
                    .init("port", .number(check.target.port)), .init("serial", .string(check.handshake.serial)),
                    .init("notAfter", .number(check.handshake.notAfter)), .init("failure", .string(check.handshake.failure)),
                ])
            }
            TerminalOutput.json(["succeeded": .number(checks.count - failed), "handshakes": .array(all)])
            return failed == 0 ? 0 : 1
        }
        TerminalOutput.data(TextTable.text(rows) + "\(checks.count - failed) of \(checks.count) handshakes succeed\n")
        return failed == 0 ? 0 : 1
    }
}
