// snapshot save, status, restore.

import CLI
import CoveyClient
import Digest
import EtcdToolSupport
import Etcdutl
import Formats
import Linux
import Primitives
import Protobuf

enum SnapshotCommands {
    // MARK: save

    /// Writes to `FILE.part` first. A file with the final name is complete and synced, and its digest has been checked.
    static func save(_ invocation: CtlInvocation) async throws(ToolError) {
        guard invocation.arguments.count == 1 else {
            throw .arguments("snapshot save expects one argument" + (invocation.release.reportedVersion == .v3_5 ? "" : " <filename>"))
        }
        let path = invocation.arguments[0]
        let session = try await CtlSession(invocation)
        guard session.settings.endpoints.count == 1 else {
            let list = session.settings.endpoints.joined(separator: " ")
            throw ToolError(.interrupted, "snapshot must be requested to one selected node, not multiple [\(list)]")
        }
        let version = try await receive(into: path, session)
        session.console.line("Snapshot saved at \(path)")
        // etcd 3.5 reports no version, and its etcdctl prints none.
        if !version.isEmpty && invocation.release.version != .v3_5 { session.console.line("Server version \(version)") }
    }

    /// Returns the version of the server's storage; empty when the server reports none.
    private static func receive(into path: String, _ session: CtlSession) async throws(ToolError) -> String {
        let part = path + ".part"
        var file: AtomicFileWriter
        do { file = try AtomicFileWriter(path, temporaryPath: part) } catch {
            throw ToolError(.interrupted, "could not open \(part) (\(GoFileErrors.describe(error)))", advice: GoFileErrors.advice(error))
        }
        var digest = SnapshotDigest()
        var received = 0
        var version = ""
        var diskFailure: SystemError?
        let stream = session.client.maintenance.snapshot(SnapshotRequest(), session.optionsOfLongCall)
        do throws(ClientError) {
            while let chunk = try await stream.next() {
                do { try file.append(chunk.blob) } catch {
                    diskFailure = error
                    break
                }
                digest.update(chunk.blob)
                received += chunk.blob.count
                if !chunk.version.isEmpty { version = chunk.version }
                session.console.progress(progress(received, remaining: chunk.remainingBytes))
            }
        } catch {
            session.console.endProgress()
            throw ToolError(.interrupted, error.code == .cancelled ? error.message : "\(error)", advice: error.detail)
        }
        session.console.endProgress()
        if let diskFailure {
            throw ToolError(.interrupted, GoFileErrors.describe(diskFailure), advice: GoFileErrors.advice(diskFailure))
        }
        if let damage = digest.damage(bytes: received) { throw ToolError(.interrupted, damage) }
        do { try file.finish() } catch {
            throw ToolError(.interrupted, "could not write \(path) (\(GoFileErrors.describe(error)))", advice: GoFileErrors.advice(error))
        }
        return version
    }

    private static func progress(_ received: Int, remaining: UInt64) -> String {
        let total = UInt64(received) + remaining
        let percent = total == 0 ? 100 : UInt64(received) * 100 / total
        return "snapshot: \(ByteSizeFormatter.format(UInt64(received))) of \(ByteSizeFormatter.format(total)) (\(percent) %)"
    }

    // MARK: status, restore

    /// `snapshot status` and `snapshot restore` have moved to etcdutl. They remain here for older scripts.
    static func status(_ invocation: CtlInvocation) throws(ToolError) {
        deprecated("status", invocation.console)
        try EtcdutlMain.snapshotStatus(invocation.parsed, root: invocation.root, console: invocation.console)
    }

    static func restore(_ invocation: CtlInvocation) throws(ToolError) {
        deprecated("restore", invocation.console)
        try EtcdutlMain.snapshotRestore(invocation.parsed, root: invocation.root, console: invocation.console)
    }

    private static func deprecated(_ command: String, _ console: ToolConsole) {
        let tool = console.isEtcdctl ? "etcdutl" : "covey util"
        console.errorLine("Deprecated: Use `\(tool) snapshot \(command)` instead.\n")
    }
}

/// Verifies the SHA-256 digest at the end of a snapshot stream. The last 32 bytes received are kept unhashed, as they may be the digest.
struct SnapshotDigest {
    private let hash = SHA256Digest()
    private var tail: Bytes = []

    mutating func update(_ chunk: Bytes) {
        let all = tail + chunk
        let ready = max(0, all.count - SHA256Digest.digestBytes)
        hash.update(all.rawSpan.extracting(0..<ready))
        tail = Bytes(all[ready...])
    }

    /// Why the received data is not a complete snapshot; nil when it is.
    func damage(bytes: Int) -> String? {
        guard SnapshotFileLayout.layout(fileBytes: bytes).hasDigest else {
            return "sha256 checksum not found [bytes: \(bytes)]"
        }
        let computed = hash.finish()
        guard computed == tail else {
            return "the snapshot was corrupted in transit: expected sha256 \(Hexadecimal.encode(tail)), "
                + "got \(Hexadecimal.encode(computed))"
        }
        return nil
    }
}
