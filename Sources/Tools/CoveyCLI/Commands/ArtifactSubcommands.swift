// `covey release`: manages signing keys and the signatures of binaries, and lists the releases on each host.

import CLI
import Crypto
import Glibc
import IO
import Inventory
import Linux
import Operations
import Rules

extension Subcommand {
    static let makeSigningKey = standalone(
        Command(
            "key", "NAME", "generate a release signing key, and print how to trust it",
            options: [Option("output-dir", .text, default: ".", "Directory for NAME.key and NAME.pub.")])
    ) { words, values throws(ReleaseError) in try ArtifactSubcommands.key(words, values.text("output-dir")) }

    static let signBinary = standalone(
        Command(
            "sign", "BINARY", "write BINARY.manifest, which describes the binary, and its signature BINARY.manifest.sig",
            description: "Runs BINARY --version to determine its engine and version.",
            options: [Option("key", .text, "The key that `covey release key` generated.", required: true)])
    ) { words, values throws(ReleaseError) in try ArtifactSubcommands.sign(words, values) }

    static let verifyBinary = standalone(
        Command(
            "verify", "BINARY", "verify a binary against its manifest, and the manifest's signature",
            description: """
                Without --key the keys are those of the inventory and of /etc/covey/release-keys.d.
                Exit codes: 0 valid, 1 not valid.
                """, options: [CommonOptions.file, Option("key", .list, "Files with the public keys to trust.")])
    ) { words, values throws(ReleaseError) in try ArtifactSubcommands.verify(words, values) }

    static let listReleases = Subcommand.onCluster(
        Command(
            "ls", CommonOptions.inventory, "list the releases installed on each host, and the one its member runs",
            options: CommonOptions.standard)
    ) { command, session in await ArtifactSubcommands.list(session, asJSON: command.values.asJSON) }

    /// A command that works without any host.
    private static func standalone(
        _ definition: Command, _ act: @escaping @Sendable ([String], OptionValues) throws(ReleaseError) -> Int32
    ) -> Subcommand {
        Subcommand(definition) { typed in
            do throws(ReleaseError) { return try act(typed.arguments, typed.values) } catch {
                TerminalOutput.problem("\(error)", of: typed.name)
                return 1
            }
        }
    }
}

private enum ArtifactSubcommands {
    private static func singleArgument(_ words: [String], _ what: String) throws(ReleaseError) -> String {
        guard let word = words.first, words.count == 1 else { throw ReleaseError("specify one \(what)") }
        return word
    }

    static func key(_ words: [String], _ directory: String) throws(ReleaseError) -> Int32 {
        let name = try singleArgument(words, "name, for example release-2026")
        guard isPlainName(name) else { throw ReleaseError("\"\(name)\" is not a valid name for a key: use letters, digits and dashes") }
        let path = "\(directory)/\(name)"
        let exists: Bool
        do throws(SystemError) { exists = try FileSystem.exists(path + ".key") } catch { throw ReleaseError("\(error)") }
        guard !exists else { throw ReleaseError("\(path).key already exists; keys are never overwritten") }
        do throws(PKIError) {
            let key = try PrivateKey.generate(.ed25519)
            let line = try Ed25519PublicKeyEncoding.text(key)
            try PKIFileSystem.local.makeDirectories(directory)
            try PKIFileSystem.local.write(key.pem, to: path + ".key", mode: 0o600)
            try PKIFileSystem.local.write(Array("\(line)\n".utf8), to: path + ".pub", mode: 0o644)
            TerminalOutput.error(
                "\(path).key is the signing key: keep it on the build machine, not on hosts. Trust it in the inventory, or with\n")
            TerminalOutput.error("/etc/covey/release-keys.d/\(name).pub on every host:\n")
            if TerminalOutput.isJSONMode.isSet {
                TerminalOutput.json(["name": .string(name), "publicKey": .string(line), "file": .string(path + ".key")])
            } else {
                TerminalOutput.data("spec: {server: {artifact: {keys: {\(name): \"\(line)\"}}}}\n")
            }
        } catch { throw ReleaseError("\(error)") }
        return 0
    }

    static func sign(_ words: [String], _ values: OptionValues) throws(ReleaseError) -> Int32 {
        let path = try singleArgument(words, "binary")
        let manifest = try ReleaseArtifact.describe(path)
        do throws(PKIError) {
            let key = try PrivateKey.load(values.text("key"), mustBePrivate: true)
            // Throws for any other kind of key, whose signature no host would accept.
            let signer = try Ed25519PublicKeyEncoding.text(key)
            let text = Array(manifest.text.utf8)
            let signature = try DetachedSignature.make(key, text)
            // The signature is written last, so that a signed binary is complete.
            try PKIFileSystem.local.remove(ReleaseArtifact.signaturePath(path))
            try PKIFileSystem.local.write(text, to: ReleaseArtifact.manifestPath(path), mode: 0o644)
            try PKIFileSystem.local.write(
                Array(SignatureFile.text(signature).utf8), to: ReleaseArtifact.signaturePath(path), mode: 0o644)
            printManifest(manifest, signer: signer)
            TerminalOutput.error("signed: \(ReleaseArtifact.signaturePath(path)), with \(signer)\n")
        } catch { throw ReleaseError("\(error)") }
        return 0
    }

    static func verify(_ words: [String], _ values: OptionValues) throws(ReleaseError) -> Int32 {
        let artifact = try ReleaseArtifact(try singleArgument(words, "binary"))
        guard !artifact.signature.isEmpty else { throw ReleaseError("\(artifact.path) is not signed") }
        var keys: [(String, PrivateKey)] = []
        do throws(PKIError) {
            for path in values.list("key") { keys.append((path, try ReleaseKeys.load(path))) }
        } catch { throw ReleaseError("\(error)") }
        if keys.isEmpty {
            let file: InventoryFile
            do throws(InventoryFile.Failure) { file = try InventoryFile.read(values.text("file")) } catch {
                throw ReleaseError("no keys to verify with; specify --key FILE, or an inventory with -f: \(error)")
            }
            keys = ReleaseKeys(file.inventory.artifact, directory: "/etc/covey/release-keys.d").keys.map { ($0.name, $0.key) }
        }
        guard let signer = keys.first(where: { DetachedSignature.isValid($0.1, artifact.text, artifact.signature) }) else {
            throw ReleaseError(
                "\(artifact.path): the signature does not match any of the keys \(keys.map(\.0).joined(separator: ", "))")
        }
        printManifest(artifact.manifest, signer: signer.0)
        TerminalOutput.error("valid: signed by \(signer.0)\n")
        return 0
    }

    private static func printManifest(_ manifest: ArtifactManifest, signer: String) {
        guard TerminalOutput.isJSONMode.isSet else { return TerminalOutput.data(manifest.text) }
        TerminalOutput.json([
            "engine": .string(manifest.engine), "version": .string(manifest.version), "platform": .string(manifest.platform),
            "size": .number(manifest.size), "sha256": .string(manifest.sha256), "signer": .string(signer),
        ])
    }

    // MARK: Hosts

    static func list(_ session: OperatorSession, asJSON: Bool) async -> Int32 {
        let seen = await session.reader.observe(.hosts).agents
        var list = TableOutput(["HOST", "RELEASE", "VERSION", "SHA-256", "SIGNED BY", "STATE"])
        for host in session.inventory.hosts {
            guard let agent = seen[host.name] else {
                list.add([host.name, "-", "-", "-", "-", "unreachable"], nil)
                continue
            }
            for release in agent.releases {
                var state: [String] = []
                if release.name == agent.runningRelease { state.append("runs") }
                if release.name == agent.activeRelease && release.name != agent.runningRelease {
                    state.append("active after the next restart")
                }
                if state.isEmpty, release.sha256 == session.reader.record?.release?.sha256 { state.append("the cluster's release") }
                if state.isEmpty { state.append(release.isUsed ? "rollback target" : "kept") }
                if !release.problem.isEmpty { state.append(release.problem) }
                list.add(
                    [
                        host.name, release.name, release.version, String(release.sha256.prefix(12)),
                        release.signer.isEmpty ? "UNSIGNED" : release.signer,
                        state.joined(separator: ", "),
                    ],
                    [
                        "host": .string(host.name), "release": .string(release.name), "version": .string(release.version),
                        "sha256": .string(release.sha256), "signer": .string(release.signer),
                        "runs": .bool(release.name == agent.runningRelease),
                        "isNext": .bool(release.name == agent.activeRelease), "problem": .string(release.problem),
                    ])
            }
            if agent.releases.isEmpty { list.add([host.name, "-", "-", "-", "-", "no releases installed"], nil) }
        }
        if asJSON { TerminalOutput.json(["releases": list.json]) } else { TerminalOutput.data(list.text) }
        return session.inventory.hosts.allSatisfy { seen[$0.name] != nil } ? 0 : 1
    }
}
