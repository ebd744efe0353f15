// A directory target on one of the hosts, read through its agent.

import AgentProtocol
import BackupModel
import BackupTargets
import IO
import Operations
import Primitives
import Protobuf
import Rules

final class HostDirectoryTarget: PrunableTarget {
    private typealias Response = AgentPB.GetBackupFilesResponse

    let title: String
    private let agents: AgentPool
    private let host: String
    private let name: String
    /// The host has responded that the directory does not exist.
    private(set) var isMissing = false
    /// A host could otherwise list files without end.
    private static let pagesMax = 200

    init(_ settings: TargetSettings, on host: String, _ agents: AgentPool) {
        (title, self.agents, self.host, name) = ("\(settings.name) (\(settings.url) on \(host))", agents, host, settings.name)
    }

    private func query(_ request: AgentPB.GetBackupFilesRequest) throws(TargetError) -> Response {
        do throws(OperationError) {
            return try blockOn { [agents, host] () async throws(OperationError) in
                try await agents.call(host, RPC.Agent.getBackupFiles, request, policy: .patientProbe) as Response
            }
        } catch { throw TargetError(.unreachable, title, error.text) }
    }

    func list(_ prefix: String) throws(TargetError) -> [StoredObject] {
        var found: [StoredObject] = []
        for _ in 0..<Self.pagesMax {
            let page = try query(.init(target: name, name: prefix, lists: true, after: found.last?.name ?? ""))
            guard page.exists else {
                isMissing = true
                return []
            }
            found += page.files.map { StoredObject(name: $0.name, bytes: $0.bytes) }
            if page.files.count < Response.pageFiles { return found.filter { $0.name.hasPrefix(prefix) } }
        }
        throw TargetError(.failed, title, "it has too many files")
    }

    func read(_ file: String, at offset: Int64, count: Int) throws(TargetError) -> [UInt8] {
        var bytes: [UInt8] = []
        while bytes.count < count {
            let response = try query(.init(target: name, name: file, offset: offset + Int64(bytes.count)))
            guard response.exists else { throw TargetError(.missing, title, "\(file) does not exist") }
            bytes += response.data
            if response.data.count < Response.chunkBytes { break }
        }
        return Array(bytes.prefix(count))
    }

    private var readOnly: TargetError { TargetError(.refused, title, "it can be changed only on \(host); run the command there with sudo") }
    func write(_ name: String) throws(TargetError) -> any TargetUpload { throw readOnly }
    func remove(_ name: String) throws(TargetError) { throw readOnly }
    func removeUnfinished(_ prefix: String, now: BackupTimestamp) throws(TargetError) { throw readOnly }
}
