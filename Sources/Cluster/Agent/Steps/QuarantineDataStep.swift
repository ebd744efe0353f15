// Moves a member's data aside without ever deleting it. The server must be stopped.

import Crypto
import GRPC
import Glibc
import Host
import Linux
import Planner
import Protobuf

extension AgentPB.QuarantineRequest: StepRequest {}

struct QuarantineDataStep: SynchronousStep {
    static let method = RPC.Agent.quarantine
    static func name(_ request: AgentPB.QuarantineRequest) -> String { "quarantine" }

    private let request: AuthorizedRequest<AgentPB.QuarantineRequest>
    private let host: HostState

    init(_ request: AuthorizedRequest<AgentPB.QuarantineRequest>, _ host: HostState) { (self.request, self.host) = (request, host) }

    private var directories: AgentPaths { host.directories }

    func alreadyDone() throws(GRPCStatus) -> String? {
        let state = try host.perform { () throws(SupervisorError) in try host.backend.state(request.cluster) }
        guard state.active == "inactive" || state.active == "failed" else {
            throw GRPCStatus(
                .failedPrecondition,
                "the server on \(host.host.name) is \(state.active); stop it before its data is quarantined")
        }
        let inventory = host.storedInventory(request.cluster)
        let paths = [directories.data(request.cluster, inventory) + "/member", host.identityFile(request.cluster, inventory)]
        let isThere = try host.perform { try paths.contains(where: FileSystem.exists) }
        return isThere ? nil : "there is no data"
    }

    func act() throws(GRPCStatus) -> String {
        let cluster = request.cluster
        let inventory = host.storedInventory(cluster)
        let data = directories.data(cluster, inventory)
        let label = request.label.isEmpty ? "data" : request.label
        guard isPlainName(label) else { throw GRPCStatus(.invalidArgument, "\"\(label)\" is not a valid directory name") }
        let parent = data.lastIndex(of: "/").map { String(data[..<$0]) } ?? data
        func places(_ moment: Int64) -> [String] { [parent, data].map { "\($0)/quarantine/\(moment)-\(cluster)-\(label)" } }
        let place = try move(
            data + "/member", host.identityFile(cluster, inventory), to: places(HostState.unusedTimestamp(host.now, places)))
        if let wal = inventory?.walDirectory.map({ directories.root + $0 }), try host.exists(wal) {
            try host.perform { try FileSystem.rename(wal, to: HostState.unusedPath(host.now) { "\(wal).quarantine-\($0)" }) }
        }
        return place
    }

    /// Moves the data to the first place on the same file system.
    private func move(_ data: String, _ identity: String, to places: [String]) throws(GRPCStatus) -> String {
        var failure = SystemError("rename", data, code: EXDEV)
        for place in places {
            try host.perform { () throws(SystemError) in try FileSystem.makeDirectories(place) }
            if try host.exists(data) {
                do throws(SystemError) { try FileSystem.rename(data, to: place + "/member") } catch {
                    failure = error
                    continue
                }
            }
            try host.perform {
                guard let bytes = try FileSystem.readIfExists(identity) else { return }
                try FileSystem.write(bytes, to: place + "/identity.json", mode: 0o600)
                try FileSystem.remove(identity)
            }
            return place
        }
        throw GRPCStatus(.failedPrecondition, "\(failure)")
    }
}
