// `covey operator request`, `add` and `accept`: let several people manage a cluster, each from their own machine.

import Advice
import CLI
import Crypto
import Digest
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Rules

extension Subcommand {
    static let requestOperator = withOneArgument(
        Command(
            "request", "NAME", "on the new operator's machine: generate keys and print a signing request", options: CommonOptions.standard),
        "specify your name: \(Remedy.requestGrant(name: "NAME"))"
    ) { command, name in try command.request(name) }

    static let addOperator = withOneArgument(
        Command(
            "add", "FILE", "on the machine with the CAs: sign a new operator's request and print their certificates",
            options: CommonOptions.standard + [CommonOptions.lifetime]),
        "specify one file"
    ) { command, path in try command.add(path, try CommonOptions.lifetimeSeconds(command.values.text("lifetime"))) }

    static let acceptOperator = withOneArgument(
        Command(
            "accept", "FILE", "on the new operator's machine: install the certificates that `covey operator add` printed",
            options: CommonOptions.standard),
        "specify one file"
    ) { command, path in try command.accept(path) }

    private static func withOneArgument(
        _ definition: Command, _ request: String, _ act: @escaping @Sendable (ClusterCommand, String) throws -> Void
    ) -> Subcommand {
        onInventory(definition) { command in
            do {
                guard let word = command.words.first, command.words.count == 1 else { throw OperatorUsageError(description: request) }
                try act(command, word)
                return 0
            } catch {
                TerminalOutput.problem("\(error)", of: command.name)
                return error is OperatorUsageError ? 2 : 3
            }
        }
    }
}

private struct OperatorUsageError: Error, CustomStringConvertible { var description: String }

extension ClusterCommand {
    fileprivate func request(_ name: String) throws {
        guard isPlainName(name), name != OperatorCertificateGrant.root else {
            throw OperatorUsageError(description: "\"\(name)\" is not a valid name: use letters, digits and dashes, and not root")
        }
        guard !ClusterCAs.areOnThisMachine(directory) else {
            throw OperatorUsageError(
                description: "this machine has the CAs of \(inventory.name) (\(directory.pki)), so it already has access")
        }
        let request = try OperatorCertificateGrant.request(name, inventory.name, directory)
        TerminalOutput.document(request.json)
        TerminalOutput.error(
            "Send this to the person who has the CAs of \(inventory.name). They run: "
                + "\(Remedy.grantOperator(request: "FILE")) > \(name).grant\n"
        )
        TerminalOutput.error(
            "Give them the fingerprint \(request.fingerprint) over a separate channel, then run here: \(Remedy.acceptGrant(nil)) "
                + "\(name).grant\n")
    }

    fileprivate func add(_ path: String, _ seconds: Int64) throws {
        guard let request = OperatorCSR(try JSONValue(reading: path)), request.cluster == inventory.name else {
            throw OperatorUsageError(description: "\(path) is not an operator request for cluster \(inventory.name)")
        }
        guard request.name != OperatorCertificateGrant.root, seconds > 0 else {
            throw OperatorUsageError(description: "the operator's name must not be root, and the lifetime must be positive")
        }
        _ = try uid
        let caSet = try ClusterCAs(directory, inventory)
        let grant = try OperatorCertificateGrant(request, by: caSet, seconds: seconds)
        recordGrant(of: request.name)
        TerminalOutput.document(grant.json)
        TerminalOutput.error(
            """
            \(request.name) (\(request.fingerprint)) has full access to \(inventory.name) until \
            \(UTCTime.text(caSet.now + seconds)), except for enrolling hosts and adding operators.
            Send this output back to them. To revoke access: \(Remedy.revokeOperator(request.name))

            """)
    }

    /// Every operation adds new certificates to the cluster record, so that they can be revoked after this machine is lost. A failure does
    /// not withhold the grant, because a second operator may be needed just when the cluster is down.
    private func recordGrant(of name: String) {
        let isRecorded = AtomicFlag()
        _ = run { _, session throws(OperationError) in
            let view = await session.reader.observe(.hosts, policy: .probe)
            guard view.record != nil else { return 0 }
            do throws(OperationError) {
                try await session.coordinator.run(RecordUpdate(["operator", "add", name]) { _ in }, view: view)
                isRecorded.set()
            } catch { session.console.log(error.text) }
            return 0
        }
        guard !isRecorded.isSet else { return }
        TerminalOutput.error("! The grant is not in the cluster record yet. The next operation from this machine adds it.\n")
    }

    fileprivate func accept(_ path: String) throws {
        guard let grant = OperatorCertificateGrant(try JSONValue(reading: path)), grant.cluster == inventory.name else {
            throw OperatorUsageError(description: "\(path) is not an operator grant for cluster \(inventory.name)")
        }
        guard let uid = try Certificate.chain(pem: Array(grant.agent.utf8), source: path)[0].clusterUID else {
            throw OperatorUsageError(description: "the certificate in \(path) names no cluster UID")
        }
        // This refuses the inventory of another cluster with the same name.
        let pinned = try withUID(uid).directory
        try pinned.create()
        try grant.accept(pinned)
        TerminalOutput.error(
            "You are now \(OperatorCertificateGrant.commonName(grant.name)) of \(inventory.name). To begin: \(Remedy.show(.status))\n")
    }
}

extension OperatorCSR {
    /// A short fingerprint that two people can compare.
    fileprivate var fingerprint: String { String(Hexadecimal.encode(SHA256Digest.hash(Array((agent + client).utf8))).prefix(16)) }
}

extension JSONValue {
    /// The path `-` is the standard input.
    fileprivate init(reading path: String) throws { try self.init(parsing: path == "-" ? TerminalInput.read() : FileSystem.read(path)) }
}
