// `covey kubeadm`: prints the configuration that kubeadm needs to use the cluster as its external etcd.

import Advice
import AgentProtocol
import CLI
import Crypto
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Rules

extension Subcommand {
    static let kubeadm = Subcommand.onInventory(
        Command(
            "kubeadm", CommonOptions.inventory,
            "print kubeadm's configuration for this cluster, and write the API server's certificate",
            options: CommonOptions.standard + [
                Option(
                    "output-dir", .text, default: "kubeadm-etcd",
                    "Directory for ca.crt and apiserver-etcd-client.*"),
                Option("skip-check", .bool, "Skip kubeadm's preflight checks, for example if this machine cannot reach the members."),
            ] + KubeadmOverride.options)
    ) { command in
        command.reportingFailureSync { () throws(OperationError) in
            // A name alone must not select the CA of a hosted cluster.
            if ClusterCAs.areOnThisMachine(command.directory) {
                _ = try command.uid
                if case let code = catchUpWithRotations(command), code != 0 { return code }
            }
            return kubeadm(command, endpoints: try command.memberEndpoints(), overrides: try KubeadmOverride.all(command))
        }
    }

    /// A colleague may have replaced the client CA, and a wrong clock would make the certificate invalid. Returns an exit code.
    private static func catchUpWithRotations(_ command: ClusterCommand) -> Int32 {
        command.run { _, first throws(OperationError) in
            let session = try await first.withRotatedCAs()
            let view = await session.reader.observe(.hosts, policy: .probe)
            try session.coordinator.environment.checkOwnClock(view)
            try session.coordinator.retireReplacedCAs(view.record?.content)
            try CredentialChange.checkMembersAcceptIssuer(session.coordinator, view)
            return 0
        }
    }

    /// Writes the files that kubeadm expects for an external etcd. They belong in /etc/kubernetes/pki on every control plane node.
    private static func kubeadm(_ command: ClusterCommand, endpoints: [String], overrides: [KubeadmOverride]) -> Int32 {
        let (inventory, directory, output) = (command.inventory, command.directory, command.values.text("output-dir"))
        guard ClusterCAs.areOnThisMachine(directory) else {
            TerminalOutput.problem(
                "the CA keys of \(inventory.name) are not in \(directory.root). Run this on the machine that created the cluster, "
                    + "with the same --state-dir",
                of: "kubeadm")
            return 1
        }
        var credential: AgentPB.IssuedCertificate
        do throws(PKIError) {
            let key = try PrivateKey.generate()
            let (trusted, leaf, issued) = try issueFromClusterCA(inventory, directory, key, overrides)
            credential = issued
            credential.endpoints = endpoints
            try StateDirectory.createForKeys(output)
            try PKIFileSystem.local.write(trusted, to: output + "/ca.crt", mode: 0o644)
            try PKIFileSystem.local.write(key.pem, to: output + "/apiserver-etcd-client.key", mode: 0o600)
            try PKIFileSystem.local.write(leaf.pem, to: output + "/apiserver-etcd-client.crt", mode: 0o644)
        } catch {
            TerminalOutput.problem("\(error)", of: "kubeadm")
            return 1
        }
        defer {
            record(credential, command)
            record(credential, in: overrides)
        }
        let checks =
            [KubeadmPreflight(endpoints: endpoints, certificates: output, readsKey: !overrides.isEmpty)]
            + overrides.map { KubeadmPreflight(endpoints: $0.endpoints, certificates: output, readsKey: true) }
        let refusals = command.values.bool("skip-check") ? [] : checks.flatMap { $0.refusals() }
        let flag = overrides.map(\.entry).joined(separator: ",")
        // kubeadm does not check the overrides, so a configuration that cannot work is not printed.
        let isWithheld = !overrides.isEmpty && !refusals.isEmpty
        if TerminalOutput.isJSONMode.isSet {
            let argument = JSONValue.object([.init("name", .string("etcd-servers-overrides")), .init("value", .string(flag))])
            let apiServer = flag.isEmpty ? [] : [JSONValue.Member("apiServer", .object([.init("extraArgs", .array([argument]))]))]
            let common: [JSONValue.Member] = [
                .init("apiVersion", .string("kubeadm.k8s.io/v1beta4")), .init("kind", .string("ClusterConfiguration")),
                .init("etcd", .object([.init("external", external(endpoints))])),
            ]
            TerminalOutput.json([
                "files": .string(output), "refusals": .array(refusals.map { .string($0) }),
                "configuration": isWithheld ? .null : .object(common + apiServer),
            ])
        } else if flag.isEmpty {
            TerminalOutput.data(configuration(inventory, endpoints, files: output))
        } else if !isWithheld {
            let apiServer = "apiServer:\n  extraArgs:\n    - name: etcd-servers-overrides\n      value: \"\(flag)\"\n"
            TerminalOutput.data(configuration(inventory, endpoints, files: output) + apiServer)
        }
        guard !refusals.isEmpty else { return 0 }
        TerminalOutput.problem(
            "the files were written, but kubeadm would reject the cluster in its current state:\n" + refusals.map { "  \($0)\n" }.joined()
                + "Run this again when all members are reachable, or with --skip-check if this machine cannot reach them.", of: "kubeadm")
        return 1
    }

    /// Unlike `covey certs issue`, this command also works on a machine that cannot reach the cluster.
    private static func record(_ credential: AgentPB.IssuedCertificate, _ command: ClusterCommand) {
        _ = command.run { _, session in
            let view = await session.reader.observe(.hosts, policy: .probe)
            do throws(OperationError) {
                _ = try session.membership(view)
                try await session.coordinator.run(CredentialChange(credential), view: view)
            } catch {
                let advice = "\(command.inventory.name) does not know the API server's endpoints, so repeat this command"
                session.console.log("! \(advice): \(error.text)")
            }
            return 0
        }
    }

    /// Each cluster must know what the API server was given, to warn before it takes that away.
    private static func record(_ credential: AgentPB.IssuedCertificate, in overrides: [KubeadmOverride]) {
        for group in Dictionary(grouping: overrides, by: \.endpoints).values {
            var own = credential
            own.endpoints = group[0].endpoints
            own.resources = group.map(\.resource)
            own.isDeclared = own.isDeclared && group[0].command.inventory.applications.contains { $0.name == own.application }
            own.cas += group[0].trusted.map { Hexadecimal.encode($0.fingerprint) }.filter { !credential.cas.contains($0) }
            record(own, group[0].command)
        }
    }

    private static let files = ApplicationConfiguration.Files(
        ca: "/etc/kubernetes/pki/etcd/ca.crt", certificate: "/etc/kubernetes/pki/apiserver-etcd-client.crt",
        key: "/etc/kubernetes/pki/apiserver-etcd-client.key")

    private static func external(_ endpoints: [String]) -> JSONValue {
        .object([
            .init("endpoints", .array(endpoints.map { .string($0) })), .init("caFile", .string(files.ca)),
            .init("certFile", .string(files.certificate)), .init("keyFile", .string(files.key)),
        ])
    }

    private static func configuration(_ inventory: Inventory, _ endpoints: [String], files output: String) -> String {
        "# Copy \(output)/ca.crt to \(files.ca) and \(output)/apiserver-etcd-client.* to /etc/kubernetes/pki/\n"
            + ApplicationConfiguration(.kubernetes, cluster: inventory.name, endpoints: endpoints, files: files).text
    }

    /// The CAs to trust, the API server's certificate, and its entry for the record.
    private typealias Issued = ([UInt8], Certificate, AgentPB.IssuedCertificate)

    private static func issueFromClusterCA(
        _ inventory: Inventory, _ directory: StateDirectory, _ key: PrivateKey, _ overrides: [KubeadmOverride]
    ) throws(PKIError)
        -> Issued
    {
        let caSet = try ClusterCAs(directory, inventory)
        guard caSet.localCA(.client) != nil else {
            let reason =
                inventory.clientCA.isNone
                ? "has mode none: all Kubernetes data, including secrets, would be sent without encryption. If that is "
                    + "intended, set etcd.external.endpoints in kubeadm's configuration without any certificate files"
                : inventory.clientCA.externalDirectory == nil
                    ? "has lost its key; replace it first: \(Remedy.rotateCA(role: "client"))"
                    : "has mode external: obtain apiserver-etcd-client.crt and .key from your external CA"
            throw .library(what: "spec.tls.clientCA", reason: reason)
        }
        let declared = inventory.applications.filter { $0.kind == .kubernetes }.map(\.name)
        guard declared.count <= 1 else {
            throw .library(
                what: "spec.applications", reason: "has several of Kubernetes. Use: \(Remedy.issueCertificate(application: "NAME"))")
        }
        let (leaf, credential) = try ApplicationCertificates(caSet).issue(
            to: declared.first ?? AgentPB.IssuedCertificate.kubeadm.application, isDeclared: !declared.isEmpty, key: key,
            seconds: 365 * 86_400, now: caSet.now)
        var trusted = try Certificate.chain(pem: caSet.bundleForClients, source: "the client CA")
        for other in overrides {
            try other.checkTrusts(leaf, now: caSet.now)
            for ca in other.trusted where !trusted.contains(where: { $0.fingerprint == ca.fingerprint }) { trusted.append(ca) }
        }
        try caSet.issuedIndex.add([credential], now: caSet.now)
        return (trusted.flatMap(\.pem), leaf, credential)
    }
}
