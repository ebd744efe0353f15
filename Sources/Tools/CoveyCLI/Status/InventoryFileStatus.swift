// The part of `covey status` that shows what agents do with the inventory files on their hosts.

import Crypto
import JSON
import Linux
import Planner
import Primitives
import Protobuf

enum InventoryFileStatus {
    /// One line for each message, with the hosts that report it. A file that is in effect is not worth a line.
    static func lines(_ seen: [String: AgentPB.ObserveResponse]) -> [String] {
        var hosts: [String: [String]] = [:]
        for (host, agent) in seen.sorted(by: { $0.key < $1.key }) {
            guard let file = agent.file else { continue }
            let text = file.problem.isEmpty ? file.message : "ignored: \(file.problem)"
            guard !text.isEmpty, !file.isSettled || !file.problem.isEmpty else { continue }
            hosts["\(file.path) \(text)", default: []].append(host)
        }
        return hosts.map { "\($0.value.joined(separator: ", ")): \($0.key)" }.sorted()
    }

    /// Reads what the agent left on its host; nil when there is nothing new.
    static func readLocal(in directory: String) -> String? {
        // The note is only a hint, and users other than root may have no access to it.
        guard let bytes = bestEffort({ try FileSystem.read(directory + "/convergence.json") }), let json = try? JSONValue(parsing: bytes),
            let file = json["file"]?.string, let message = json["message"]?.string,
            !message.isEmpty && json["isSettled"]?.bool != true
        else { return nil }
        return "\(file): \(message)"
    }
}
