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
                Writes ca.crt, client.crt, client.key and env, for you to copy. Nothing renews them; `covey connect` does that.
                If the inventory has the application NAME, it also gets the credential and the configuration of its kind. Otherwise it
                is the etcd user NAME, which you create yourself. Earlier certificates stay valid until `covey certs revoke NAME`.
                Patroni's password stays the same until then.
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
        let all = try owners.certificates(
            of: AgentPB.IssuedCertificate.applicationPrefix + name, unknown: "no certificate was issued to \(name)", view)
        // A connector would only get a new certificate.
        let copies = all.filter(\.connector.isEmpty)
        if all.contains(where: { !$0.connector.isEmpty && $0.revoked == 0 }) {
            let notice =
                "the connectors of \(name) keep their access. To end it, delete their entries from the inventory, and run: "
                + Remedy.apply.command(file: command.file.path)
            guard !copies.isEmpty else { throw OperationError(.refused, text: "no certificate was issued by hand, and " + notice) }
            session.console.log("! " + notice)
        }
        let losses = lossesOfRevoking(copies.filter { $0.revoked == 0 }, of: name, view)
        return try await owners.revoke(copies, of: name, losses: losses, commandName: command.name, view)
    }
}

/// The user may mean only an earlier certificate. Nothing proves that none is in use, because members forget their clients at a restart.
private func lossesOfRevoking(_ copies: [AgentPB.IssuedCertificate], of name: String, _ view: ClusterView) -> [Loss] {
    guard !copies.isEmpty else { return [] }
    let clients = view.members.values.flatMap { $0.clients?.entries ?? [] }
    let last = clients.filter { client in copies.contains { $0.serial == client.serial } }.min { $0.age < $1.age }
    let evidence = last.map {
        "One \($0.age == 0 ? "is CONNECTED NOW" : "was last used \(CertificateExpiry.span($0.age)) ago"), at \($0.address.reported)"
    }
    var text = "ALL its copied certificates are revoked, also the newest. \(evidence ?? "Check that none is in use")"
    // Nothing links an application's earlier name to its new one, which is taken to have the present endpoints.
    let present = view.record?.inventory.inventory.voters.map(\.clientURL) ?? []
    if copies.contains(where: { $0.endpoints.isEmpty || !$0.endpoints.allSatisfy(present.contains) }) {
        text += ". Its ENDPOINTS may be outdated. If it goes on under another name, FIRST configure the present ones, and RESTART it"
    }
    return [.application(name, text)]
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
        for file in ["client.key", "env", "patroni.yml", "kubeadm.yaml"] where !flag("overwrite") {
            guard try !FileSystem.exists("\(output)/\(file)") else {
                throw OperationError(.refused, text: "\(output)/\(file) exists. Choose another --output-dir, or add --overwrite")
            }
        }
        guard session.identity.caSet != nil else { throw OperatorCertificateGrant.missingCAKeysFailure }
        let view = await session.reader.observe(.full)
        _ = try session.membership(view)
        try session.coordinator.environment.checkOwnClock(view)
        try session.coordinator.retireReplacedCAs(view.record?.content)
        let application = view.record?.inventory.inventory.applications.first { $0.name == name }
        guard application?.kind == inventory.applications.first(where: { $0.name == name })?.kind else {
            let isEnabling = inventory.enablesAuthentication && view.record?.inventory.inventory.enablesAuthentication == false
            let first = isEnabling ? "Take spec.auth out of it until the application has its credential, and run" : "First"
            throw OperationError(
                .refused, text: "\(file.path) differs from the cluster about \(name). \(first): \(Remedy.apply.command(file: file.path))")
        }
        try CredentialChange.checkMembersAcceptIssuer(session.coordinator, view)
        let caSet = try ClusterCAs(directory, inventory)
        let key = try PrivateKey.generate()
        let kind = application?.kind ?? .generic
        let end = try caSet.issuer(.client).certificate.notAfter
        guard !values.isSet("lifetime") || seconds <= end - caSet.now else {
            throw OperationError(.usage, text: "--lifetime ends after the CA, which expires \(UTCTime.text(end))")
        }
        let secret = kind.usesPassword ? try CopiedPassword(of: name, view.record?.content, keptIn: output) : nil
        var (leaf, credential) = try ApplicationCertificates(caSet).issue(
            to: name, isDeclared: application != nil, key: key, passwordHash: secret?.hash ?? "", seconds: seconds, now: caSet.now)
        credential.endpoints = try memberEndpoints()
        // No certificate leaves this machine before any other operator's machine could revoke it.
        try await session.coordinator.run(CredentialChange(credential), view: view)
        try caSet.issuedIndex.add([credential], now: caSet.now)

        let files = ApplicationConfiguration.Files(in: output)
        func configuration(_ kind: Application.Kind, _ files: ApplicationConfiguration.Files) -> ApplicationConfiguration {
            var configuration = ApplicationConfiguration(kind, cluster: inventory.name, endpoints: credential.endpoints, files: files)
            configuration.login = secret?.text.map { (credential.user, $0) }
            return configuration
        }
        try StateDirectory.createForKeys(output)
        try FileSystem.write(caSet.bundleForClients, to: files.ca, mode: 0o644)
        try FileSystem.write(leaf.pem + caSet.crossCertificate(.client), to: files.certificate, mode: 0o644)
        try FileSystem.write(key.pem, to: files.key, mode: 0o600)
        try FileSystem.write(Array(configuration(.generic, files).text.utf8), to: output + "/env", mode: secret == nil ? 0o644 : 0o600)
        var rows = [
            ["endpoints", credential.endpoints.joined(separator: ",")], ["CA", files.ca],
            ["certificate", "\(files.certificate), valid until \(UTCTime.text(leaf.notAfter))"], ["key", files.key],
            ["for etcdctl", ". \(output)/env"], ["access", access(of: name, application, view)],
        ]
        if kind != .generic {
            let (path, place) =
                kind == .patroni ? ("\(output)/patroni.yml", "/etc/patroni") : ("\(output)/kubeadm.yaml", "/etc/kubernetes/pki/etcd")
            let gap =
                secret != nil && secret?.text == nil ? "  # INCOMPLETE: add the username and the password of the first patroni.yml.\n" : ""
            try FileSystem.write(Array((configuration(kind, .init(in: place)).text + gap).utf8), to: path, mode: 0o600)
            rows.append(["settings", "\(path), for copies of the three files in \(place)"])
        }
        if let secret { rows.append(["password", secret.notice]) }
        if values.asJSON {
            TerminalOutput.json(["name": .string(name), "notAfter": .number(leaf.notAfter), "variables": configuration(kind, files).json])
        }
        TerminalOutput.data(rows.map { $0[0] + String(repeating: " ", count: 13 - $0[0].count) + $0[1] + "\n" }.joined())
        return 0
    }
}

/// All copied certificates of an application share one password, so that a renewal replaces only files. It ends with the last of them.
private struct CopiedPassword {
    let hash: String
    /// Nil if it was made earlier, and this machine does not have it.
    let text: String?
    let notice: String

    /// An earlier command may have written its files to `directory`.
    init(of name: String, _ record: ClusterRecord?, keptIn directory: String) throws {
        guard let earlier = record?.credentials.last(where: { $0.application == name && $0.connector.isEmpty && !$0.passwordHash.isEmpty })
        else {
            let new = try ApplicationCertificates.newPassword()
            hash = new.hash
            text = new.password
            notice = "NEW: put the username and the password from the settings into patroni.yml on each host"
            return
        }
        let files = try ["env", "patroni.yml"].map { try FileSystem.readIfExists("\(directory)/\($0)") ?? [] }
        let settings = String(decoding: Array(files.joined()), as: UTF8.self)
        hash = earlier.passwordHash
        // In both files, the password follows the user.
        let words = settings.firstRange(of: earlier.user).map { settings[$0.upperBound...].split { !$0.isHexDigit } } ?? []
        text = words.first { $0.count == 2 * ApplicationCertificates.passwordBytes }.map(String.init)
        let lost =
            ". The settings LACK both, so copy them from an earlier patroni.yml. If the password is lost, end it, and repeat this: "
            + Remedy.revokeCertificate(application: name).description
        notice = "unchanged, as is the user \(earlier.user)" + (text == nil ? lost : "")
    }
}

private func access(of name: String, _ application: Application?, _ view: ClusterView) -> String {
    if name == OperatorCertificateGrant.root { return "FULL, also with authentication on, because root is etcd's administrator" }
    guard view.members.values.contains(where: \.mayUseAuthentication) else { return "full, because authentication is off" }
    guard let application else {
        return "that of the etcd user \(name). List it in spec.applications, or create it: \(Remedy.client(.addUser(name)))"
    }
    return (application.writePrefixes.map { "write \($0)" } + application.readPrefixes.map { "read \($0)" }).joined(separator: ", ")
}

extension ApplicationConfiguration {
    var text: String { text(quoting: ShellQuoting.quoted) }
    var json: JSONValue { .object(variables.map { .init($0.key, .string($0.value)) }) }
}
