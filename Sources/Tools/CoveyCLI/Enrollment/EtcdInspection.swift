// Inspects the etcd server on a host over SSH. The agent's sandbox hides other processes' settings from it.

import IO
import Inventory
import JSON
import Operations
import Rules

struct EtcdInspection {
    private(set) var member: AdoptionDraft.Member
    /// The targets of the links through which Covey reads the server's certificates, by file name.
    private(set) var links: [String: String] = [:]

    /// A failure is recorded as the member's problem.
    init(_ member: AdoptionDraft.Member, of cluster: String, _ ssh: SSHTransport) {
        self.member = member
        guard let (name, address, port) = member.destination else {
            self.member.problem = "not inspected, because it has an invalid name or peer URL"
            return
        }
        do {
            let request = JSONValue.object([.init("peerPort", .number(port)), .init("cluster", .string(cluster))])
            let response = try ssh.run(name: name, address: address, ["adopt", "inspect"], request)
            for link in response["links"]?.members ?? [] { links[link.name] = link.value.string }
            self.member.overrides = (response["overrides"]?.array ?? []).compactMap(\.string)
            // Members may share a host and a port on different addresses. etcd's default name is "default".
            let processes = (response["processes"]?.array ?? []).compactMap { EtcdProcess($0) }
                .filter { ($0.settings["name"] ?? "default") == member.name }
            if processes.count == 1 {
                self.member.process = processes[0]
            } else {
                let count = "\(processes.count) etcd servers with that name listen on port \(port) of \(address), instead of one"
                self.member.problem = ([count] + (response["rejected"]?.array ?? []).compactMap(\.string)).joined(separator: "; ")
            }
        } catch { self.member.problem = OperationError(error).text.split(whereSeparator: \.isWhitespace).joined(separator: " ") }
    }
}
