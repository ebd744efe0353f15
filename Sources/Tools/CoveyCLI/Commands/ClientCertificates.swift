// `covey certs issue` and `revoke`: client certificates for applications.

import Advice
import AgentProtocol
import CLI
import Crypto
import IO
import Inventory
import JSON
import Linux
import Operations
import Rules

extension Subcommand {
    static let issueCertificate = Subcommand.onCluster(
        Command(
            "issue", "NAME", "give an application a client certificate and its connection settings",
            description: """
                Writes ca.crt, client.crt, client.key and env. With authentication on, the application is the etcd user NAME, which
                you create with `covey ctl user add NAME --no-password`; otherwise it has full access. The certificate is not renewed:
                issue another before it expires. Earlier certificates of NAME stay valid until `covey certs revoke NAME`.
                """,
            options: CommonOptions.standard + [
                Option("output-dir", .text, "The directory to write to. Default: NAME."),
                CommonOptions.lifetime,
                Option("overwrite", .bool, "Replace the files of an earlier certificate in that directory."),
            ])
    ) { command, session throws(OperationError) in
        do { return try await command.issueCertificate(session) } catch { throw OperationError(error) }
    }

    static let revokeCertificate = Subcommand.onCluster(
        Command(
            "revoke", "NAME", "revoke all certificates that `covey certs issue NAME` has issued",
            options: CommonOptions.standard + [CommonOptions.yes])
    ) { command, session throws(OperationError) in
        let name = try command.applicationName()
        let owners = try await CertificateOwners(session)
        let view = await session.reader.observe(.full)
        let theirs = try owners.certificates(
            of: CertificateOwners.applicationPrefix + name, unknown: "no certificate was issued to \(name)", view)
        return try await owners.revoke(theirs, of: name, commandName: command.name, view)
    }
}

extension ClusterCommand {
    fileprivate func applicationName() throws(OperationError) -> String {
        guard let name = words.first, isPlainName(name) else {
            throw OperationError(.usage, text: "specify the application's name: letters, digits and dashes")
        }
        return name
    }

    fileprivate func issueCertificate(_ session: OperatorSession) async throws -> Int32 {
        let (name, seconds) = (try applicationName(), try CommonOptions.lifetimeSeconds(values.text("lifetime")))
        let output = StateDirectory.absolute(values.isSet("output-dir") ? values.text("output-dir") : name)
        guard try flag("overwrite") || !FileSystem.exists(output + "/client.key") else {
            throw OperationError(.refused, text: "\(output)/client.key exists. Choose another --output-dir, or add --overwrite")
        }
        guard session.identity.caSet != nil else { throw OperatorCertificateGrant.missingCAKeysFailure }
        let view = await session.reader.observe(.full)
        _ = try session.membership(view)
        try session.coordinator.retireReplacedCAs(view.record?.content)
        let caSet = try ClusterCAs(directory, inventory)
        let key = try PrivateKey.generate()
        var template = CertificateTemplate(
            commonName: name, organizations: [inventory.name], usages: [.client], now: caSet.now, validitySeconds: seconds)
        template.setUnits(uid: inventory.uid)
        let issuer = try caSet.issuer(.client)
        guard !values.isSet("lifetime") || seconds <= issuer.certificate.notAfter - caSet.now else {
            throw OperationError(.usage, text: "--lifetime ends after the CA, which expires \(UTCTime.text(issuer.certificate.notAfter))")
        }
        let leaf = try issuer.issue(template, for: key)
        let entry = AgentPB.IssuedCertificate(leaf, by: .client, owner: CertificateOwners.applicationPrefix + name)
        // No certificate leaves this machine before any other operator's machine could revoke it.
        try await session.coordinator.run(RecordUpdate(["certs", "issue", name]) { $0.issued.append(entry) }, view: view)
        try caSet.issuedIndex.add([entry], now: caSet.now)
        let credentials = TLSCredentials(trustedCA: output + "/ca.crt", certificate: output + "/client.crt", key: output + "/client.key")
        let environment = ClientEnvironment(inventory, credentials, try memberHosts())
        try StateDirectory.createForKeys(output)
        try FileSystem.write(caSet.bundleForClients, to: credentials.trustedCA, mode: 0o644)
        try FileSystem.write(leaf.pem + caSet.crossCertificate(.client), to: credentials.certificate, mode: 0o644)
        try FileSystem.write(key.pem, to: credentials.key, mode: 0o600)
        try FileSystem.write(Array(environment.file.utf8), to: output + "/env", mode: 0o644)
        if values.asJSON {
            TerminalOutput.json(["name": .string(name), "notAfter": .number(leaf.notAfter), "variables": environment.json])
        }
        let access =
            name == OperatorCertificateGrant.root
            ? "FULL, also with authentication on, because root is etcd's administrator"
            : view.members.values.contains(where: \.isAuthenticationEnabled)
                ? "that of the etcd user \(name); to create it: \(Remedy.client(.addUser(name)))"
                : "full, because authentication is off"
        TerminalOutput.data(
            """
            endpoints    \(environment.endpoints)
            CA           \(credentials.trustedCA)
            certificate  \(credentials.certificate), valid until \(UTCTime.text(leaf.notAfter))
            key          \(credentials.key)
            for etcdctl  . \(output)/env
            access       \(access)

            """)
        return 0
    }
}
