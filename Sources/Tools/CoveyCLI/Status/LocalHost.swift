// What a command on a host can use to observe its cluster: the agent's identity, the agent's report, and the copy of the membership.

import Advice
import IO
import Inventory
import JSON
import Linux
import Operations
import Rules

final class LocalHost: Sendable {
    /// ROOT/etc/covey/CLUSTER
    private let directory: String
    private let root: String
    private let inventory: Inventory
    private let cachedReader = Mutex<ClusterReader?>(nil)

    init(directory: String, _ inventory: Inventory) {
        self.directory = StateDirectory.absolute(directory)
        self.inventory = inventory
        root = String(self.directory.dropLast(HostFileRenderer.configurationDirectory(inventory.name).count))
    }

    var ledgerPath: String { directory + "/ledger.json" }

    private var identity: String { "\(FileSystem.parent(of: directory))/agent\(inventory.instance.suffix)" }

    private var agentCredentials: TLSCredentials {
        TLSCredentials(trustedCA: identity + "/ca.crt", certificate: identity + "/agent.crt", key: identity + "/agent.key")
    }

    var canCallAgents: Bool { bestEffort { try FileSystem.read(agentCredentials.key) } != nil }

    /// Nil unless this user can read the agent's key.
    func reader() throws(OperationError) -> ClusterReader? {
        if let known = cachedReader.withLock({ $0 }) { return known }
        guard canCallAgents else { return nil }
        let uid = try text("uid")
        do {
            let environment = Environment(
                transport: GRPCAgentTransport(agentCredentials), runtime: SystemRuntime(InterruptHandler()),
                console: TerminalConsole(inventory, hooks: nil, confirmation: .refuse),
                signatures: try CertificateSignatures(agentCredentials), files: AgentFiles(inventoryPath: Remedy.defaultFile, record: nil),
                certificates: nil, owner: "")
            let reader = try ClusterReader(AgentPool(uid: uid, inventory, environment.transport), environment)
            cachedReader.withLock { $0 = reader }
            return reader
        } catch { throw OperationError(error) }
    }

    /// Nil unless the agent is running.
    func publishedHealth() throws(OperationError) -> PublishedHealth? {
        do { return try PublishedHealth(cluster: inventory.name, root: root) } catch { throw OperationError(error) }
    }

    /// False on a cloned machine, whose agent either cannot listen or was enrolled at another address.
    func runsAtListedAddress() throws -> Bool {
        let enrolled = HostRecord(try JSONValue(parsing: FileSystem.read(identity + "/host.json")))
        return try publishedHealth() != nil && inventory.hosts.contains { $0.name == enrolled?.name && $0.address == enrolled?.address }
    }

    func name() throws(OperationError) -> String { try text("host") }

    func ledger() throws(OperationError) -> Ledger {
        guard let ledger = try Ledger.load(ledgerPath) else {
            throw OperationError(text: "\(ledgerPath) is not a valid copy of the membership")
        }
        return ledger
    }

    /// A host that was removed is locked out, which says nothing about the cluster.
    func checkIsMember() throws(OperationError) {
        guard case let host = try name(), try ledger().member(named: host) == nil else { return }
        throw OperationError(
            .unobservable,
            text: "\(host) is not a member of cluster \(inventory.name), and cannot reach one. Run the command on a member's host")
    }

    private func text(_ file: String) throws(OperationError) -> String {
        do { return String(decoding: try FileSystem.read("\(directory)/\(file)").prefix { $0 != 0x0a }, as: UTF8.self) } catch {
            throw OperationError(error)
        }
    }
}
