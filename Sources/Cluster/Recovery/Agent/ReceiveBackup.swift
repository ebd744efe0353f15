// Prepares this host to receive a backup in chunks. An interrupted transfer continues where it ended.

import AgentProtocol
import Glibc
import Host
import Linux
import Primitives
import Protobuf
import Rules

struct ReceiveBackupStep: SynchronousStep {
    static let method = RPC.Agent.receiveBackup
    static func name(_ request: AgentPB.RebuildRequest) -> String { "receive-backup" }

    private let request: AuthorizedRequest<AgentPB.RebuildRequest>
    let host: ManagedHost
    private var received: UInt64 = 0

    init(_ request: AuthorizedRequest<AgentPB.RebuildRequest>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.UploadReleaseResponse { .init(received: received) }

    mutating func alreadyDone() throws(AgentError) -> String? {
        let newCluster = request.newCluster
        try request.step.checkMayStage(newCluster, on: machine.name)
        let places = try MemberDataPaths(machine)
        guard let backup = newCluster.backup else { throw AgentError(.invalidRequest, "the request names no backup") }
        guard try machine.perform({ try places.isActivated(newCluster) || places.isStaged(newCluster) }) else { return nil }
        received = backup.bytes
        return "the backup has already been restored"
    }

    mutating func act() throws(AgentError) -> String {
        guard let backup = request.newCluster.backup else { return "" }
        let places = try MemberDataPaths(machine)
        try machine.makeDataDirectory(places.data, for: places.owner)
        let file = places.received(backup.sha256)
        // A restore that was killed and not resumed has left its backup.
        try machine.perform {
            let paths = try machine.disk.names(in: places.data).map { "\(places.data)/\($0)" }
            for path in paths where path.hasPrefix(places.received("")) && path != file { try machine.disk.remove(path) }
        }
        received = try machine.size(of: file) ?? 0
        let free = try machine.perform { try machine.disk.volume(of: places.data).freeBytes }
        let needed = backup.bytesToRestore - min(received, backup.bytes)
        guard free >= needed else {
            throw AgentError(
                .refused, "\(machine.name): \(places.data) has \(free >> 20) MiB free, \(needed >> 20) MiB are needed")
        }
        try machine.perform { try machine.disk.apply(.append(file, [])) }
        try machine.chownToServer(file, runningAs: places.owner)
        return "\(received) of \(backup.bytes) bytes received"
    }
}

extension Machine {
    fileprivate func size(of file: String) throws(AgentError) -> UInt64? {
        try perform { try disk.statusIfExists(file).map { UInt64($0.size) } }
    }

    /// Appends a chunk of a backup, and returns the number of bytes received; nil if no backup with this digest is expected.
    func appendBackupChunk(_ chunk: AgentPB.UploadReleaseRequest) throws(AgentError) -> UInt64? {
        guard chunk.sha256.utf8.count == 64, Hexadecimal.decode(chunk.sha256) != nil else { return nil }
        let file = try MemberDataPaths(self).received(chunk.sha256)
        guard let size = try size(of: file) else { return nil }
        // The sender continues at the returned offset.
        guard chunk.offset == size, !chunk.data.isEmpty else { return size }
        do throws(SystemError) { try disk.apply(.append(file, chunk.data)) } catch {
            throw AgentError(.failed, "\(name): \(error)")
        }
        return size + UInt64(chunk.data.count)
    }
}
