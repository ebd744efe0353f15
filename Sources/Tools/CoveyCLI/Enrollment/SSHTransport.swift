// The way to a host that has no agent yet: ssh, or another command that runs words there. `covey agent ...` answers with one JSON value.

import AgentAPI
import Inventory
import JSON
import Linux
import Operations

struct SSHTransport: Sendable {
    /// Words before `covey agent`; empty: ssh to root at the host's address.
    let remoteShell: String

    func run(_ host: Inventory.Host, _ words: [String], _ input: JSONValue) throws -> JSONValue {
        let prefix: [String] =
            remoteShell.isEmpty
            ? ["ssh", "-o", "BatchMode=yes", "-o", "StrictHostKeyChecking=yes", "root@\(host.address)"]
            : remoteShell.split(separator: " ").map { Self.substitutingHost(String($0), host.name) }
        let words = prefix + ["covey", "agent"] + words
        let result = try PipedProcess.run(words, input: Array(input.text().utf8))
        if result.outcome == .exited(3) {
            throw OperationError(code: 3, text: "\(host.name) refused the request; see its output above")
        }
        guard result.outcome == .exited(0) else {
            throw OperationError(
                text: "\(words.joined(separator: " ")) failed: \(result.outcome); see its output above, and check that Covey is "
                    + "installed on the host")
        }
        return try JSONValue(parsing: result.output)
    }

    /// `root@HOST.lab` -> `root@kv1.lab`
    private static func substitutingHost(_ word: String, _ name: String) -> String {
        var out = ""
        var rest = Array(word)[...]
        while let first = rest.first {
            if rest.starts(with: Array("HOST")) {
                out += name
                rest = rest.dropFirst(4)
            } else {
                out.append(first)
                rest = rest.dropFirst()
            }
        }
        return out
    }
}
