// `covey certs verify`: shows which certificates the members' ports present, as seen from every host.

import AgentAPI
import CLI
import JSON
import Operations
import Planner

extension Subcommand {
    static let verifyCertificates = Subcommand.onFleet(
        Command(
            "verify", CommonOptions.inventory, "test TLS handshakes from every host to every port of every other",
            description: "Exit codes: 0 all succeed, 1 some do not.", options: CommonOptions.standard)
    ) { command, fleet throws(OperationError) in try await command.verify(fleet) }
}

extension FleetCommand {
    fileprivate func verify(_ fleet: Fleet) async throws(OperationError) -> Int32 {
        let seen = await fleet.agents.observe(inventory.hosts.map(\.name), inventory.name)
        let ledger = try Fleet.Observation(agents: seen, members: [:]).activeLedger()
        let hosts = inventory.hosts.filter { host in ledger.members.contains { $0.name == host.name } }
        guard !CARole.inUse(inventory).isEmpty else {
            throw OperationError(code: 3, text: "nothing to test: \(inventory.unencryptedTrafficWarning ?? "")")
        }
        let checks = await fleet.handshakes.probeTLS(hosts)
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
        if values.asJSON {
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
