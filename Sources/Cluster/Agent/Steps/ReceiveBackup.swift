// Prepares this host to receive a backup in pieces. An interrupted transfer continues where it ended.

import AgentAPI
import Crypto
import GRPC
import Glibc
import Host
import JSON
import Linux
import Operations
import Planner
import Primitives
import Protobuf

struct ReceiveBackupStep: JSONCommandStep, SynchronousStep {
    typealias Payload = ReceiveBackupCommand

    private let request: AuthorizedRequest<CommandRequest<ReceiveBackupCommand>>
    private let host: HostState
    private var received: UInt64 = 0

    init(_ request: AuthorizedRequest<CommandRequest<ReceiveBackupCommand>>, _ host: HostState) {
        (self.request, self.host) = (request, host)
    }

    /// How many bytes are here.
    var facts: JSONValue { .number(received) }

    mutating func alreadyDone() throws(GRPCStatus) -> String? {
        let newCluster = request.payload().newCluster
        let places = try MemberDataPaths(request.cluster, host)
        guard let backup = newCluster.backup else { throw GRPCStatus(.invalidArgument, "the request names no backup") }
        guard try host.perform({ try places.isActivated(newCluster) || places.isStaged(newCluster) }) else { return nil }
        received = backup.bytes
        return "the backup has already been restored"
    }

    mutating func act() throws(GRPCStatus) -> String {
        guard let backup = request.payload().newCluster.backup else { return "" }
        let places = try MemberDataPaths(request.cluster, host)
        try host.makeDataDirectory(places.data)
        let file = places.received(backup.sha256)
        received = try host.size(of: file) ?? 0
        let free = try host.perform { try FileSystem.volume(of: places.data).freeBytes }
        // Space for the file, the store made from it, and a log.
        let needed = 2 * backup.bytes + Self.logBytes - min(received, backup.bytes)
        guard free >= needed else {
            throw GRPCStatus(
                .failedPrecondition, "\(host.host.name): \(places.data) has \(free >> 20) MiB free, \(needed >> 20) MiB are needed")
        }
        try host.perform { _ = try DiskFile(opening: file, O_WRONLY | O_CREAT) }
        try host.chownToServer(file)
        return "\(received) of \(backup.bytes) bytes received"
    }

    private static let logBytes: UInt64 = 128 << 20
}

extension HostState {
    fileprivate func size(of file: String) throws(GRPCStatus) -> UInt64? {
        try perform { try FileSystem.statusIfExists(file).map { UInt64($0.size) } }
    }

    /// Takes a piece of a backup and returns how much is here; nil when no backup with this digest is expected.
    func appendBackupChunk(_ chunk: AgentPB.UploadReleaseRequest, _ cluster: String) throws(GRPCStatus) -> UInt64? {
        guard chunk.sha256.utf8.count == 64, Hexadecimal.decode(chunk.sha256) != nil else { return nil }
        let file = try MemberDataPaths(cluster, self).received(chunk.sha256)
        guard let size = try size(of: file) else { return nil }
        // Lost pieces are sent again, starting at the present end.
        guard chunk.offset == size, !chunk.data.isEmpty else { return size }
        do throws(SystemError) { try DiskFile(opening: file, O_WRONLY | O_APPEND).append(chunk.data) } catch {
            throw GRPCStatus(error.call == "write" ? .resourceExhausted : .failedPrecondition, "\(host.name): \(error)")
        }
        return size + UInt64(chunk.data.count)
    }
}
