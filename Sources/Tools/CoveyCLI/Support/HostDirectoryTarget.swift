// A directory target on one of the hosts, read through its agent.

import BackupModel
import BackupTargets
import ClusterIO
import JSON
import Operations
import Planner
import Primitives

final class HostDirectoryTarget: PrunableTarget {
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

    private func query(_ request: BackupFileRequest) throws(TargetError) -> JSONValue {
        do throws(OperationError) {
            return try blockOn { [agents, host] () async throws(OperationError) in
                try await agents.query(request, of: host, policy: .patientProbe)
            }
        } catch { throw TargetError(.unreachable, title, error.text) }
    }

    func list(_ prefix: String) throws(TargetError) -> [StoredObject] {
        var found: [StoredObject] = []
        for _ in 0..<Self.pagesMax {
            guard let page = try query(BackupFileRequest(target: name, name: prefix, after: found.last?.name ?? "")).members else {
                isMissing = true
                return []
            }
            found += page.map { StoredObject(name: $0.name, bytes: $0.value.int64 ?? 0) }
            if page.count < BackupFileRequest.pageFiles { return found.filter { $0.name.hasPrefix(prefix) } }
        }
        throw TargetError(.failed, title, "it has too many files")
    }

    func read(_ file: String, at offset: Int64, count: Int) throws(TargetError) -> [UInt8] {
        var bytes: [UInt8] = []
        while bytes.count < count {
            let response = try query(BackupFileRequest(target: name, name: file, offset: offset + Int64(bytes.count)))
            guard let chunk = response.string.flatMap({ Base64.decode($0.utf8) }) else {
                throw TargetError(.missing, title, "\(file) does not exist")
            }
            bytes += chunk
            if chunk.count < BackupFileRequest.chunkBytes { break }
        }
        return Array(bytes.prefix(count))
    }

    private var readOnly: TargetError { TargetError(.refused, title, "it can be changed only on \(host); run the command there with sudo") }
    func write(_ name: String) throws(TargetError) -> any TargetUpload { throw readOnly }
    func remove(_ name: String) throws(TargetError) { throw readOnly }
    func removeUnfinished(_ prefix: String, now: BackupTimestamp) throws(TargetError) { throw readOnly }
}
