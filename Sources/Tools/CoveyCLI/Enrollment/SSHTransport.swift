// Runs `covey agent ...` on a host that has no agent yet, through ssh or another remote shell. The response is one JSON value.

import AgentAPI
import ClusterIO
import Inventory
import JSON
import Linux
import Operations

struct SSHTransport: Sendable {
    /// The command that precedes `covey agent`. If it is empty, ssh connects as root to the host's address.
    let remoteShell: String

    func run(_ host: Inventory.Host, _ words: [String], _ input: JSONValue) throws -> JSONValue {
        guard let name = ValidatedName(host.name), let address = ValidatedAddress(host.address) else {
            throw OperationError(
                code: 3, text: "\(QuotedScalar.text(host.name)) at \(QuotedScalar.text(host.address)) is not a valid host name and address")
        }
        return try run(name: name, address: address, words, input)
    }

    /// A validated name or address cannot be mistaken for an option, and means nothing to a shell.
    func run(name: ValidatedName, address: ValidatedAddress, _ words: [String], _ input: JSONValue) throws -> JSONValue {
        let prefix: [String] =
            remoteShell.isEmpty
            ? ["ssh", "-o", "BatchMode=yes", "-o", "StrictHostKeyChecking=yes", "--", "root@\(address)"]
            : remoteShell.split(separator: " ").map { String($0).replacing("HOST", with: name.description) }
        let words = prefix + ["covey", "agent"] + words
        let result = try PipedProcess.run(words, input: Array(input.text().utf8))
        if result.outcome == .exited(3) {
            throw OperationError(code: 3, text: "\(name) refused the request; see its output above")
        }
        guard result.outcome == .exited(0) else {
            throw OperationError(
                text: "\(words.joined(separator: " ")) failed: \(result.outcome); see its output above, and check that Covey is "
                    + "installed on the host")
        }
        return try JSONValue(parsing: result.output)
    }
}
