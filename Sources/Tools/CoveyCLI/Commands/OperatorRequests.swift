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

    static let addOperator = Subcommand.onCluster(
        Command(
            "add", "FILE", "on a machine with the CAs: sign a new operator's request and print their certificates",
            options: CommonOptions.standard + [
                CommonOptions.lifetime,
                Option("full", .bool, "Include the CA keys, which some repairs need. Revoking a full operator rotates all CAs."),
            ]),
        unusedOptions: [.conflicts("full", "lifetime")]
    ) { command, session throws(OperationError) in
        guard let path = command.words.first, command.words.count == 1 else { throw OperationError(.usage, text: "specify one file") }
        do { try await command.add(path, session) } catch {
            throw error as? OperationError ?? OperationError(error is OperatorUsageError ? .usage : .refused, text: "\(error)")
        }
        return 0
    }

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
        if ClusterCAs.areOnThisMachine(directory), try directory.exclusionNotice() == nil {
            TerminalOutput.error(
                "! This machine has CAs of \(inventory.name). It needs a grant only if a rotation has shut it out, and accepting one "
                    + "moves \(directory.pki) aside.\n")
        }
        var request = try OperatorCertificateGrant.request(name, inventory.name, directory)
        request.uid = inventory.uid ?? ""
        TerminalOutput.document(request.json)
        TerminalOutput.error(
            "Send this to the person who has the CAs of \(inventory.name). They run: "
                + "\(Remedy.grantOperator(request: "FILE").command(file: Remedy.defaultFile)) > \(name).grant\n"
        )
        TerminalOutput.error(
            "Give them the fingerprint \(request.fingerprint) over a separate channel, then run here: \(Remedy.acceptGrant(nil)) "
                + "\(name).grant\n")
    }

    fileprivate func add(_ path: String, _ session: OperatorSession) async throws {
        let (seconds, isFull) = (try CommonOptions.lifetimeSeconds(values.text("lifetime")), flag("full"))
        guard let request = OperatorCSR(try JSONValue(reading: path)), request.cluster == inventory.name,
            let recipient = AgeRecipient(request.recipient)
        else { throw OperatorUsageError(description: "\(path) is not an operator request of this release for cluster \(inventory.name)") }
        guard request.uid.isEmpty || request.uid == inventory.uid else {
            throw OperatorUsageError(
                description: "\(path) asks for access to cluster \(request.uid.reported), and \(file.path) describes another of that name. "
                    + "Name its inventory with -f")
        }
        guard request.name != OperatorCertificateGrant.root else {
            throw OperatorUsageError(description: "the operator's name must not be root")
        }
        guard session.identity.caSet != nil else { throw OperatorCertificateGrant.missingCAKeysFailure }

        let view = await session.reader.observe(.hosts, policy: .probe)
        try session.coordinator.retireReplacedCAs(view.record?.content)
        if isFull, let notice = try directory.exclusionNotice() { throw OperationError(.refused, text: notice) }
        let caSet = try ClusterCAs(directory, inventory)
        var grant = try OperatorCertificateGrant(request, by: caSet, seconds: seconds)
        grant.backupCAs = String(decoding: try OperatorCertificateGrant.backupCAs(in: directory).flatMap(\.pem), as: UTF8.self)
        if isFull { grant.kit = Base64.encode(RecoveryKit.encrypted(try RecoveryKit.files(of: directory), to: [recipient])) }
        let entries = try grant.entries()
        if view.record != nil {
            var update = RecordUpdate(["operator", "add", request.name]) { $0.issued += entries }
            update.followUp = { await CertificateProvisioner($0).prepareSpares() }
            try await session.coordinator.run(update, view: view)
        } else {
            TerminalOutput.error("! The grant is not in the cluster record yet. The next operation from this machine adds it.\n")
        }
        // Every operation adds this index to the record, so it must not have a grant that was refused.
        try caSet.issuedIndex.add(entries, now: caSet.now)

        TerminalOutput.document(grant.json)
        let access =
            isFull
            ? "is a full operator of \(inventory.name), with its CA keys"
            : "can manage \(inventory.name) until \(UTCTime.text(caSet.now + seconds)), without the CA keys (see --full)"
        TerminalOutput.error(
            """
            \(request.name) (\(request.fingerprint)) \(access).
            Send this output back to them. To revoke access: \(Remedy.revokeOperator(request.name))

            """)
    }

    fileprivate func accept(_ path: String) throws {
        guard let grant = OperatorCertificateGrant(try JSONValue(reading: path)), grant.cluster == inventory.name else {
            throw OperatorUsageError(description: "\(path) is not an operator grant for cluster \(inventory.name)")
        }
        guard let uid = try Certificate.chain(pem: Array(grant.agent.utf8), source: path)[0].clusterUID else {
            throw OperatorUsageError(description: "the certificate in \(path) names no cluster UID")
        }
        // This refuses the inventory of another cluster with the same name.
        let pinned = try withUID(uid)
        let directory = pinned.directory
        var kit: RecoveryKit?
        if !grant.kit.isEmpty {
            let identities = try AgeIdentity.load(OperatorCertificateGrant.kitKeyPath(directory))
            kit = try RecoveryKit(encrypted: Base64.decode(grant.kit.utf8) ?? [], identities, source: path)
        }
        try directory.create()
        try grant.accept(directory)
        try FileSystem.write(Array(grant.backupCAs.utf8), to: OperatorCertificateGrant.backupCAsPath(directory), mode: 0o644)
        // Outdated CAs would replace the new certificates with their own.
        if try FileSystem.exists(directory.pki) {
            let aside = "\(directory.pki).old-\(Hexadecimal.encode(SecureRandom.bytes(4)))"
            try PKIFileSystem.local.rename(directory.pki, to: aside)
            TerminalOutput.error("The CAs that this machine had are now in \(aside).\n")
        }
        if let kit {
            try kit.install(in: directory, of: pinned.inventory)
            // The kit's record is older than this grant.
            try IssuedCertificateIndex(directory.pki + "/issued").add(try grant.entries(), now: ClusterCAs.wallSeconds)
        }
        TerminalOutput.error(
            "You are now \(OperatorCertificateGrant.commonName(grant.name)) of \(inventory.name). To begin: \(Remedy.show(.status))\n")
    }
}

extension OperatorCSR {
    /// A short fingerprint that two people can compare.
    fileprivate var fingerprint: String {
        String(Hexadecimal.encode(SHA256Digest.hash(Array((agent + client + recipient).utf8))).prefix(16))
    }
}

extension JSONValue {
    /// The path `-` is the standard input.
    fileprivate init(reading path: String) throws { try self.init(parsing: path == "-" ? TerminalInput.read() : FileSystem.read(path)) }
}
