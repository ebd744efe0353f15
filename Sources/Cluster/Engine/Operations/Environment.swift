// The interfaces through which operations reach the world. The commands and the agents' reconciler implement them with the network, files
// and the terminal; the simulator implements them with a model. Nothing in this module has any other side effect.

import Advice
import AgentProtocol
import Inventory
import Protobuf
import Rules

package struct Environment: Sendable {
    package var transport: any AgentTransport
    package var runtime: any Runtime
    package var console: any OperatorConsole
    package var signatures: any SignatureScheme
    package var files: any LocalFiles
    /// Nil on a machine without the CA keys.
    package var certificates: (any CertificateIssuer)?
    /// The owner that operations record: USER@MACHINE, or the name of an agent.
    package var owner: String
    /// The pause after each member when members are changed one by one.
    package var soak = Duration.zero
    /// How long a learner may take to become a voter.
    package var catchUpTimeout = Duration.seconds(1_800)
    /// The operator has confirmed that the cluster whose identity these hosts take is dead.
    package var isSuccessor = false

    package init(
        transport: any AgentTransport, runtime: any Runtime, console: any OperatorConsole, signatures: any SignatureScheme,
        files: any LocalFiles, certificates: (any CertificateIssuer)?, owner: String
    ) {
        (self.transport, self.runtime, self.console, self.signatures) = (transport, runtime, console, signatures)
        (self.files, self.certificates, self.owner) = (files, certificates, owner)
    }
}

/// The addressee of a request. The transport verifies that the agent's certificate has this name, and the agent refuses a request for
/// another cluster or host.
package struct AgentAddress: Sendable, Hashable {
    package var uid: String
    package var host: String
    package var address: String
    package var port: Int

    package init(uid: String, host: String, address: String, port: Int) {
        (self.uid, self.host, self.address, self.port) = (uid, host, address, port)
    }
}

package enum CallPolicy: Sendable {
    /// Fails at once if the connection is refused.
    case probe
    /// Like `probe`, but waits three times as long for an agent that accepts connections and is only busy.
    case patientProbe
    /// Waits for a connection, and repeats the request after a connection failure.
    case repeatable
    /// Waits for a connection, but sends the request at most once.
    case once
}

package protocol AgentTransport: Sendable {
    /// An error has the cause `unreachable`, `stepRefused` or `fenced` where that applies. A rejected release is of the kind `refused`.
    func call<Request: WireMessage, Response: WireMessage>(
        _ agent: AgentAddress, _ method: MethodDescriptor, _ request: Request, seconds: Int, policy: CallPolicy
    ) async throws(OperationError) -> Response
    /// Closes the connections once their calls have ended, so that later calls use the current certificates.
    func close()
}

package protocol Runtime: Sendable {
    /// Nanoseconds.
    var monotonic: UInt64 { get }
    /// Nanoseconds since 1970. It is only displayed and compared with other clocks, and decides nothing.
    var wall: UInt64 { get }
    func sleep(_ duration: Duration) async
    func random() -> UInt64
    /// Whether the user has asked the operation to stop.
    var isInterrupted: Bool { get }
    /// While this is on, a signal only sets `isInterrupted`.
    func deferSignals(_ isOn: Bool)
}

/// The input of a hook.
package struct HookContext: Sendable, Equatable {
    package var operation: String
    package var name: String
    package var number: Int
    package var count: Int
    package var failure: String?
}

package protocol OperatorConsole: Sendable {
    /// Prints a progress message. `host` is empty if it concerns the whole cluster.
    func log(_ host: String, _ text: String)
    /// Prints a result, such as a table.
    func show(_ text: String)
    /// Prints a plan, including its losses.
    func show(_ plan: ChangePlan, _ inventory: Inventory)
    /// Called before every operation, after its losses have been shown. Throws if there are losses and the operator does not accept them.
    func confirm(_ impact: Impact) async throws(OperationError)
    /// Called after an operation that has changed the cluster, so that a later refusal does not claim that nothing was changed.
    func noteCompletedChange()
    /// Runs a hook of the operator's own inventory file. Operations never pass one in, so no host can supply one.
    func runHook(_ event: Hooks.Event, _ context: HookContext) async throws(OperationError)
}

extension OperatorConsole {
    package func log(_ text: String) { log("", text) }
}

/// A release on the operator's machine.
package struct LocalRelease: Sendable {
    package var path: String
    package var manifest: ArtifactManifest
    package var manifestText: [UInt8]
    /// Empty if the release is not signed.
    package var signature: [UInt8]

    package init(path: String, manifest: ArtifactManifest, manifestText: [UInt8], signature: [UInt8]) {
        (self.path, self.manifest, self.manifestText, self.signature) = (path, manifest, manifestText, signature)
    }
}

/// The files of the machine that coordinates.
package protocol LocalFiles: Sendable {
    /// The path of the inventory file, for messages.
    var inventoryPath: String { get }
    /// Replaces the inventory file, and throws if it no longer has the text of `old`.
    func replaceInventory(_ old: InventoryDocument, with new: InventoryDocument) throws(OperationError)
    /// The newest record that this machine has verified; nil only if it never had one.
    func knownRecord() throws(OperationError) -> VerifiedRecord?
    func remember(_ record: VerifiedRecord) throws(OperationError)
    /// The record's `fileVersion` when this copy of the inventory file last matched it.
    func lastMatchedVersion() throws(OperationError) -> String?
    func rememberMatch(with version: String) throws(OperationError)
    /// The release that the inventory names, after checking it; nil if it names none. `mayRun` allows running it for its version.
    func release(_ inventory: Inventory, mayRun: Bool) throws(OperationError) -> LocalRelease?
    /// Up to 1 MiB of a release or a backup.
    func readChunk(_ path: String, at offset: UInt64) throws(OperationError) -> [UInt8]
}

/// The cluster's CAs. Only the key is taken from a signing request; names and addresses come from the inventory.
package protocol CertificateIssuer: Sendable {
    /// The certificate in PEM form, followed by any cross-certificate.
    typealias Issued = (pem: [UInt8], entry: AgentPB.IssuedCertificate)

    func issueIntermediate(_ role: CARole, to host: Inventory.Host, _ inventory: Inventory, request: [UInt8]) throws(OperationError)
        -> Issued
    /// `kind` is server, peer or client.
    func issueLeaf(_ kind: String, to host: Inventory.Host, _ inventory: Inventory, request: [UInt8]) throws(OperationError) -> Issued
    /// Whether the CA that issues certificates now has issued this intermediate. With the user's CA, its bundle must match too.
    func isCurrent(_ intermediate: AgentPB.CertificateState, _ role: CARole) -> Bool
    /// Refuses an inventory that takes its CAs from other places than this machine's inventory file does.
    func checkHasCAs(of inventory: Inventory) throws(OperationError)
    /// Refuses a CA whose path length forbids the hosts' intermediate CAs.
    func checkAllowsIntermediates(_ role: CARole) throws(OperationError)
    /// Why a client that trusts only the root above the user's CA would reject the members; nil if it would not.
    func errorOfClientsWithRoot(under inventory: Inventory) throws(OperationError) -> String?
    /// The CAs that members must trust, in PEM form.
    func bundle(_ role: CARole) -> [UInt8]
    /// The SHA-256 of the issuing CA's certificate; nil if its key is not on this machine.
    func fingerprint(_ role: CARole) -> String?
    /// The SHA-256 of each certificate in `bundle`.
    func trustedFingerprints(_ role: CARole) throws(OperationError) -> [String]
    /// The subject of each certificate in `bundle`.
    func trustedSubjects(_ role: CARole) throws(OperationError) -> [String]
    /// The CAs that this machine knows, but whose keys were lost.
    var lostCAs: [CARole] { get }
    /// Creates a CA that takes over at once. The lost one stays trusted until its rotation is completed.
    func replaceLostCA(_ role: CARole) throws(OperationError)
    /// The certificates of the previous and the current CA, in PEM form; nil unless a rotation is under way.
    func rotation(_ role: CARole) throws(OperationError) -> (old: [UInt8], new: [UInt8])?
    /// The earlier agent CAs that still verify backups, as the cluster record lists them.
    func backupCAs() throws(OperationError) -> [AgentPB.CertificateFile]
    /// The hosts whose eviction this machine knows of, also if it has only a recovery kit.
    func evictedHosts() throws(OperationError) -> [String]
    /// Whether this machine was set up from a recovery kit or a backup.
    func isInherited() throws(OperationError) -> Bool
    /// The cluster's record as of the recovery kit from which this machine was set up.
    func recordOfKit() throws(OperationError) -> ClusterRecord?
    /// Installs the record's CAs if this machine can decrypt them. Then retires those that it lists as replaced, and returns their roles.
    func retireReplacedCAs(_ record: ClusterRecord) throws(OperationError) -> [CARole]
    /// New certificates and CAs for the connectors that need them. Nothing is stored. `record` is nil before the bootstrap.
    func connectorUpdate(_ inventory: Inventory, _ record: ClusterRecord?) throws(OperationError) -> ConnectorUpdate
    /// Every unexpired certificate that this machine has issued.
    func issued() throws(OperationError) -> [AgentPB.IssuedCertificate]
    /// Certificates that were revoked on this machine. Agents' are left out, because the record's list decides about those.
    func revoked() throws(OperationError) -> [AgentPB.IssuedCertificate]
    /// Presents certificates with these serial numbers to the ports of the hosts. Returns a line for each port that does not reject them.
    func checkRejection(of revoked: [AgentPB.IssuedCertificate], by hosts: [Inventory.Host]) async throws(OperationError) -> [String]
}

extension Duration {
    package var nanoseconds: UInt64 {
        UInt64(clamping: components.seconds) &* 1_000_000_000 &+ UInt64(clamping: components.attoseconds / 1_000_000_000)
    }
}

extension Runtime {
    /// Seconds since 1970.
    package var now: Int64 { Int64(clamping: wall / 1_000_000_000) }

    func deadline(_ duration: Duration) -> UInt64 { monotonic + duration.nanoseconds }

    /// The time since `start`, such as `1.5 s`.
    func elapsed(since start: UInt64) -> String {
        let tenths = (monotonic - min(start, monotonic) + 50_000_000) / 100_000_000
        return tenths % 10 == 0 ? "\(tenths / 10) s" : "\(tenths / 10).\(tenths % 10) s"
    }

    package func checkInterruption(before what: String) throws(OperationError) {
        if isInterrupted { throw OperationError(.stopped, text: "interrupted before: \(what)") }
    }

    /// A pause that the user can interrupt.
    func pause(_ duration: Duration, before next: String) async throws(OperationError) {
        let end = deadline(duration)
        while case let now = monotonic, now < end {
            try checkInterruption(before: next)
            await sleep(min(.milliseconds(500), .nanoseconds(end - now)))
        }
    }
}

extension Environment {
    /// The hosts would reject what this machine issues as not yet valid, until its clock's time has come.
    package func checkOwnClock(_ view: ClusterView) throws(OperationError) {
        let ahead = view.agents.values.map { runtime.now - $0.wallClock / 1_000_000_000 }
            .filter { $0 > RenewalRules.clockOffsetMax }
        guard ahead.count * 2 > view.agents.count, let offset = ahead.min() else { return }
        throw OperationError(
            .refused,
            text: "CLOCK: this machine's clock is \(CertificateExpiry.span(offset)) ahead of most hosts', so it cannot issue "
                + "certificates. Synchronize the clocks: \(Remedy.synchronizeClock(host: "this machine"))")
    }
}
