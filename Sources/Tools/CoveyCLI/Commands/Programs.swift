// `covey artifact`: manages signing keys and signatures of programs, and lists which programs are installed where.

import CLI
import Crypto
import Glibc
import Inventory
import Linux
import Operations
import Planner

extension Verb {
    static let makeSigningKey = here(
        Command(
            "key", "NAME", "generate a release signing key, and print how to trust it",
            options: [Option("output-dir", .text, default: ".", "Directory for NAME.key and NAME.pub.")])
    ) { words, values throws(SlotFailure) in try Programs.key(words, values.text("output-dir")) }

    static let signProgram = here(
        Command(
            "sign", "BINARY", "write BINARY.manifest, which describes the binary, and its signature BINARY.manifest.sig",
            description: "Runs BINARY --version to determine its engine and version.",
            options: [Option("key", .text, "The key that `covey artifact key` generated.", required: true)])
    ) { words, values throws(SlotFailure) in try Programs.sign(words, values) }

    static let verifyProgram = here(
        Command(
            "verify", "BINARY", "verify a binary against its manifest, and the manifest's signature",
            description: """
                Without --key the keys are those of the inventory and of /etc/covey/release-keys.d.
                Exit codes: 0 valid, 1 not valid.
                """, options: [Options.file, Option("key", .list, "Files with the public keys to trust.")])
    ) { words, values throws(SlotFailure) in try Programs.verify(words, values) }

    static let listPrograms = Verb.onFleet(
        Command(
            "ls", Options.inventory, "list the releases installed on each host, and the one its member runs", options: Options.usual)
    ) { command, fleet in await Programs.list(fleet, asJSON: command.values.asJSON) }

    /// A command that works without any host.
    private static func here(
        _ definition: Command, _ act: @escaping @Sendable ([String], OptionValues) throws(SlotFailure) -> Int32
    ) -> Verb {
        Verb(definition) { typed in
            do throws(SlotFailure) { return try act(typed.words, typed.values) } catch {
                Output.problem("\(error)", of: typed.name)
                return 1
            }
        }
    }
}

private enum Programs {
    private static func one(_ words: [String], _ what: String) throws(SlotFailure) -> String {
        guard let word = words.first, words.count == 1 else { throw SlotFailure("specify one \(what)") }
        return word
    }

    static func key(_ words: [String], _ folder: String) throws(SlotFailure) -> Int32 {
        let name = try one(words, "name, for example release-2026")
        guard isPlainName(name) else { throw SlotFailure("\"\(name)\" is not a valid name for a key: use letters, digits and dashes") }
        let path = "\(folder)/\(name)"
        guard !FileSystem.exists(path + ".key") else { throw SlotFailure("\(path).key already exists; keys are never overwritten") }
        do throws(PKIError) {
            let key = try PrivateKey.generate(.ed25519)
            let line = try PublicKeyText.text(key)
            try PKIFile.makeDirectories(folder)
            try PKIFile.write(key.pem, to: path + ".key", mode: 0o600)
            try PKIFile.write(Array("\(line)\n".utf8), to: path + ".pub", mode: 0o644)
            Output.error(
                "\(path).key is the signing key: keep it on the build machine, not on hosts. Trust it in the inventory, or with\n")
            Output.error("/etc/covey/release-keys.d/\(name).pub on every host:\n")
            if Output.isForPrograms.isMarked {
                Output.json(["name": .string(name), "publicKey": .string(line), "file": .string(path + ".key")])
            } else {
                Output.data("spec: {server: {artifact: {keys: {\(name): \"\(line)\"}}}}\n")
            }
        } catch { throw SlotFailure("\(error)") }
        return 0
    }

    static func sign(_ words: [String], _ values: OptionValues) throws(SlotFailure) -> Int32 {
        let path = try one(words, "binary")
        let manifest = try OperatorArtifact.describe(path)
        do throws(PKIError) {
            let key = try PrivateKey.load(values.text("key"), mustBePrivate: true)
            let text = Array(manifest.text.utf8)
            let signature = try DetachedSignature.make(key, text)
            // The signature is written last, so that a program with a signature is complete.
            unsafe unlink(OperatorArtifact.signaturePath(path))
            try PKIFile.write(text, to: OperatorArtifact.manifestPath(path), mode: 0o644)
            try PKIFile.write(
                Array(SignatureFile.text(signature).utf8), to: OperatorArtifact.signaturePath(path), mode: 0o644)
            let signer = try PublicKeyText.text(key)
            tell(manifest, signer: signer)
            Output.error("signed: \(OperatorArtifact.signaturePath(path)), with \(signer)\n")
        } catch { throw SlotFailure("\(error)") }
        return 0
    }

    static func verify(_ words: [String], _ values: OptionValues) throws(SlotFailure) -> Int32 {
        let artifact = try OperatorArtifact(try one(words, "binary"))
        guard !artifact.signature.isEmpty else { throw SlotFailure("\(artifact.path) is not signed") }
        var keys: [(String, PrivateKey)] = []
        do throws(PKIError) {
            for path in values.list("key") { keys.append((path, try ReleaseKeys.load(path))) }
        } catch { throw SlotFailure("\(error)") }
        if keys.isEmpty {
            let file: InventoryFile
            do throws(InventoryFile.Failure) { file = try InventoryFile.read(values.text("file")) } catch {
                throw SlotFailure("no keys to verify with; specify --key FILE, or an inventory with -f: \(error)")
            }
            keys = ReleaseKeys(file.inventory.artifact, folder: "/etc/covey/release-keys.d").keys.map { ($0.name, $0.key) }
        }
        guard let signer = keys.first(where: { DetachedSignature.holds($0.1, artifact.text, artifact.signature) }) else {
            throw SlotFailure(
                "\(artifact.path): the signature does not match any of the keys \(keys.map(\.0).joined(separator: ", "))")
        }
        tell(artifact.manifest, signer: signer.0)
        Output.error("valid: signed by \(signer.0)\n")
        return 0
    }

    private static func tell(_ manifest: ArtifactManifest, signer: String) {
        guard Output.isForPrograms.isMarked else { return Output.data(manifest.text) }
        Output.json([
            "engine": .string(manifest.engine), "version": .string(manifest.version), "platform": .string(manifest.platform),
            "size": .number(manifest.size), "sha256": .string(manifest.sha256), "signer": .string(signer),
        ])
    }

    // MARK: Hosts

    static func list(_ fleet: Fleet, asJSON: Bool) async -> Int32 {
        let seen = await fleet.agents.observe(fleet.inventory.hosts.map(\.name), fleet.cluster)
        var list = Listing(["HOST", "RELEASE", "VERSION", "SHA-256", "SIGNED BY", "STATE"])
        for host in fleet.inventory.hosts {
            guard let agent = seen[host.name] else {
                list.add([host.name, "-", "-", "-", "-", "unreachable"], nil)
                continue
            }
            for slot in agent.slots {
                var state: [String] = []
                if slot.name == agent.runningSlot { state.append("runs") }
                if slot.name == agent.slot && slot.name != agent.runningSlot { state.append("active after the next restart") }
                if state.isEmpty { state.append(slot.isUsed ? "rollback target, or used by another cluster" : "kept") }
                if !slot.problem.isEmpty { state.append(slot.problem) }
                list.add(
                    [
                        host.name, slot.name, slot.version, String(slot.sha256.prefix(12)), slot.signer.isEmpty ? "NOBODY" : slot.signer,
                        state.joined(separator: ", "),
                    ],
                    [
                        "host": .string(host.name), "slot": .string(slot.name), "version": .string(slot.version),
                        "sha256": .string(slot.sha256), "signer": .string(slot.signer), "runs": .bool(slot.name == agent.runningSlot),
                        "isNext": .bool(slot.name == agent.slot), "problem": .string(slot.problem),
                    ])
            }
            if agent.slots.isEmpty { list.add([host.name, "-", "-", "-", "-", "no releases installed"], nil) }
        }
        if asJSON { Output.json(["slots": list.json]) } else { Output.data(list.text) }
        return seen.count == fleet.inventory.hosts.count ? 0 : 1
    }
}
