// Creates TLS sessions and reloads certificates. Before each session it checks whether the files have changed (size, timestamps or inode),
// and if so reloads them all together. If they are inconsistent, for example in the middle of a renewal, it keeps the old ones, reports the
// error, and retries when the files change again. Existing sessions keep their certificates.

import CLinux
import Crypto
import Glibc
import Linux
import Primitives

package final class TLSContext: Sendable {
    /// The inode, size and timestamps of each file, used to detect changes.
    private struct FileStats: Equatable, Sendable {
        var parts: [Int64] = []
    }

    private struct State: Sendable {
        var material: TLSMaterial
        var stamp: FileStats
        /// The state of files that could not be used. They are not read again until they change.
        var rejected: FileStats?
        /// Why the last reload failed; nil after a successful one.
        var failure: TLSError?
        var reloads = 0
        /// When the files were last checked for changes on behalf of established connections, in monotonic nanoseconds.
        var checkedAt: UInt64 = 0
    }

    package let configuration: TLSConfiguration
    private let files: [String]
    private let state: Mutex<State>
    private let report: @Sendable (TLSReloadEvent) -> Void

    /// Loads the files; errors name the affected file. `report` is called after each reload attempt, on the thread that triggered it.
    package init(
        _ configuration: TLSConfiguration, report: @escaping @Sendable (TLSReloadEvent) -> Void = { _ in }
    ) throws(TLSError) {
        self.configuration = configuration
        self.report = report
        files =
            ([configuration.certificateFile, configuration.keyFile, configuration.revocationFile]
            + configuration.trustedCAFiles).filter { !$0.isEmpty }
        let stamp = Self.stamp(files)
        let material = try TLSMaterial(configuration)
        state = Mutex(State(material: material, stamp: stamp))
    }

    /// Creates a session for an accepted connection.
    package func makeServerSession() -> TLSSession {
        invariant(configuration.role == .server, "a server's context")
        // Revocation needs to be checked only if clients must present a certificate.
        return TLSSession(current(), host: nil, ticket: nil, context: configuration.verification == .required ? self : nil)
    }

    /// Creates a session for a connection to `host`, a name or an address for which the server's certificate must be valid.
    package func makeClientSession(host: String, ticket: TLSSessionTicket? = nil) -> TLSSession {
        invariant(configuration.role == .client, "a client's context")
        return TLSSession(
            current(), host: configuration.serverName.isEmpty ? host : configuration.serverName, ticket: ticket,
            context: configuration.verification == .required && !configuration.revocationFile.isEmpty ? self : nil)
    }

    /// Reads the files now, even if they seem unchanged, and reports the result.
    package func reload() {
        state.withLock { state in
            state.stamp = FileStats()
            state.rejected = nil
        }
        _ = current()
    }

    /// The certificate presented to peers, for metrics and expiry warnings.
    package var certificate: Certificate? { state.withLock { $0.material.certificate } }

    /// The number of successful reloads.
    package var reloads: Int { state.withLock { $0.reloads } }

    /// The error of the last reload; nil if the current files are in use.
    package var reloadFailure: TLSError? { state.withLock { $0.failure } }

    /// Whether the revocation list was non-empty at the last reload.
    var hasRevocations: Bool {
        reloadIfDue()
        return state.withLock { $0.material.revocation?.isEmpty == false }
    }

    /// Whether a CA has been removed from the trust bundles since `material` was loaded.
    func hasDistrusted(since material: TLSMaterial) -> Bool {
        reloadIfDue()
        return state.withLock { $0.material.caRemovals != material.caRemovals }
    }

    /// Whether a chain that was verified at the handshake still contains a currently trusted CA.
    func trusts(_ chain: [Certificate]) -> Bool {
        let trusted = state.withLock { $0.material.caSet }
        // Without a bundle the system's CAs apply, and only a new handshake can check those.
        return trusted.isEmpty || chain.contains { trusted.contains($0.fingerprint) }
    }

    func revokes(_ chain: [Certificate]) -> Bool {
        PeerCertificateVerifier.checkRevocation(chain, state.withLock { $0.material }) != nil
    }

    /// Checks the files at most about once a second, because every open connection calls this once a second.
    private func reloadIfDue() {
        let now = Clock.monotonic()
        let isDue = state.withLock { state in
            guard now > state.checkedAt + 900_000_000 else { return false }
            state.checkedAt = now
            return true
        }
        if isDue { _ = current() }
    }

    private func current() -> TLSMaterial {
        let (material, event) = state.withLock { state in (state.material, refresh(&state)) }
        guard let event else { return material }
        report(event)
        return state.withLock { $0.material }
    }

    private func refresh(_ state: inout State) -> TLSReloadEvent? {
        let stamp = Self.stamp(files)
        guard stamp != state.stamp, stamp != state.rejected else { return nil }
        do throws(TLSError) {
            let material = try TLSMaterial(configuration, after: state.material)
            // Files that changed while they were being read may be inconsistent, so they are read again at the next check.
            state.stamp = Self.stamp(files) == stamp ? stamp : FileStats()
            state.material = material
            state.rejected = nil
            state.failure = nil
            state.reloads += 1
            return .reloaded
        } catch {
            state.rejected = stamp
            state.failure = error
            return .rejected(error)
        }
    }

    private static func stamp(_ files: [String]) -> FileStats {
        var stamp = FileStats()
        for file in files {
            // Loading the files reports the error.
            guard let status = bestEffort({ try FileSystem.status(file) }) else {
                stamp.parts += [-1]
                continue
            }
            stamp.parts += status.stamp
        }
        return stamp
    }
}

package enum TLSReloadEvent: Sendable, CustomStringConvertible {
    case reloaded
    /// The files have changed but cannot be used, so the old ones stay in use.
    case rejected(TLSError)

    package var description: String {
        switch self {
        case .reloaded: "certificates were reloaded"
        case .rejected(let error): "cannot reload the certificate files; the previous certificates stay in use: \(error)"
        }
    }
}
