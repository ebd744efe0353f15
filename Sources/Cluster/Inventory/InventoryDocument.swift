// The text of an inventory together with its meaning. Edits keep comments, order and style. Each edit parses its result, and fails unless
// exactly the intended settings changed.

import Synchronization
import YAML

package struct InventoryDocument: Sendable, Equatable {
    /// Shared, because every copy of a cluster record holds two documents.
    private final class Storage: Sendable {
        let inventory: Inventory
        let warnings: [InventoryProblem]

        init(_ inventory: Inventory, _ warnings: [InventoryProblem]) { (self.inventory, self.warnings) = (inventory, warnings) }
    }

    package let text: String
    private let storage: Storage

    package var inventory: Inventory { storage.inventory }
    package var warnings: [InventoryProblem] { storage.warnings }

    /// Why the text is invalid or cannot be edited, one problem per line.
    package struct Failure: Error, Equatable, CustomStringConvertible {
        package var lines: [String]
        package var description: String { lines.joined(separator: "\n") }

        package init(lines: [String]) { self.lines = lines }
    }

    /// Valid documents by their bytes, because the same few texts are parsed very often. Strings would compare equal after normalization.
    private static let cache = Mutex<[[UInt8]: InventoryDocument]>([:])
    private static let cacheBytesMax = 512 << 10
    /// Agents parse the inventories that other hosts send, which must not be able to keep them busy.
    private static let bytesMax = 64 << 10

    /// `name` is the prefix of error messages, usually the path of the file.
    package init(parsing text: String, name: String = "inventory") throws(Failure) {
        let bytes = Array(text.utf8)
        guard bytes.count <= Self.bytesMax else { throw Failure(lines: ["\(name): error: larger than \(Self.bytesMax >> 10) KiB"]) }
        if let cached = Self.cache.withLock({ $0[bytes] }) {
            self = cached
            return
        }
        let root: YAMLNode?
        do throws(YAMLError) { root = try YAMLNode.parse(bytes) } catch {
            throw Failure(lines: ["\(name):\(error.line):1: error: \(error.problem)"])
        }
        let result = Inventory.read(root.map { ParsedInventoryNode($0) })
        guard let inventory = result.inventory else { throw Failure(lines: result.problems.map { $0.line(file: name) }) }
        let ignored = Self.secondDocument(in: bytes, after: root?.line ?? 1)
        let document = Self(text: text, inventory: inventory, warnings: result.warnings + ignored)
        Self.cache.withLock { cache in
            if cache.keys.reduce(0, { $0 + $1.count }) >= Self.cacheBytesMax { cache.removeAll(keepingCapacity: true) }
            cache[bytes] = document
        }
        self = document
    }

    /// This is no error, because the record of an earlier release may have such a file.
    private static func secondDocument(in bytes: [UInt8], after firstLine: Int) -> [InventoryProblem] {
        let lines = bytes.split(separator: 0x0a, omittingEmptySubsequences: false).map { String(decoding: $0, as: UTF8.self) }
        let rest = lines.enumerated().dropFirst(firstLine).drop { !$0.element.hasPrefix("---") }
        let content = rest.first { line in
            line.element.first { !$0.isWhitespace && $0 != "-" && $0 != "." }.map { $0 != "#" } ?? false
        }
        guard let content else { return [] }
        let place = SourcePosition(line: content.offset + 1, column: 1)
        return [InventoryProblem(.warning, at: place, "", "this second YAML document is ignored", remedy: "use one file for each cluster")]
    }

    private init(text: String, inventory: Inventory, warnings: [InventoryProblem]) {
        self.text = text
        storage = Storage(inventory, warnings)
    }

    /// The text determines everything else.
    package static func == (a: Self, b: Self) -> Bool { a.storage === b.storage || a.text.utf8.elementsEqual(b.text.utf8) }

    // MARK: Edits

    package func withUID(_ uid: String) throws(Failure) -> Self {
        inventory.uid == uid ? self : try applying([.set(["metadata", "uid"], .string(uid))])
    }

    package func withGeneration(_ generation: Int64) throws(Failure) -> Self {
        inventory.generation == generation ? self : try applying([.set(["metadata", "generation"], .integer(generation))])
    }

    package func withEngine(_ engine: String) throws(Failure) -> Self {
        guard ["covey", "etcd"].contains(engine) else {
            throw Failure(lines: ["\(QuotedScalar.text(engine)) is not an engine; use covey or etcd"])
        }
        if inventory.resolved.text("spec.server.engine") == engine { return self }
        return try applying([.set(["spec", "server", "engine"], .word(engine))])
    }

    /// Makes these hosts voters and all others spares. The generation is not changed.
    package func withVoters(_ names: Set<String>) throws(Failure) -> Self {
        try requireHosts(names)
        let changed = inventory.hosts.filter { names.contains($0.name) != ($0.role == .voter) }
        return try applying(
            changed.map { .set(["spec", "hosts", $0.name, "role"], .word($0.role == .voter ? "spare" : "voter"), shorthand: "address") })
    }

    /// Lets Covey's own unit run the members on these hosts.
    package func withoutAdoptedUnits(on names: [String]) throws(Failure) -> Self {
        try applying(names.filter { inventory.adoptedUnit(of: $0) != nil }.map { .remove(["spec", "hosts", $0, "unit"]) })
    }

    /// Removes the host and its entry in `spec.tls.leaf.extraSANs`.
    package func withoutHost(_ name: String) throws(Failure) -> Self {
        try requireHosts([name])
        return try applying([.remove(["spec", "tls", "leaf", "extraSANs", name]), .remove(["spec", "hosts", name])])
    }

    /// Without the settings that act on the operator's machine, which are never taken from a host, a backup or another operator.
    package var withoutLocalSettings: Self {
        get throws(Failure) {
            try applying(["hooks", "ssh"].filter { inventory.resolved.find("spec.\($0)")?.place != nil }.map { .remove(["spec", $0]) })
        }
    }

    package var withoutBackups: Self {
        get throws(Failure) { try applying(inventory.backup == nil ? [] : [.remove(["spec", "backup"])]) }
    }

    /// Covey then generates the CAs of these roles.
    package func withoutCAs(_ roles: [String]) throws(Failure) -> Self { try applying(roles.map { .remove(["spec", "tls", $0 + "CA"]) }) }

    /// Adds the settings that are not nil.
    package var withoutConnectors: Self {
        get throws(Failure) {
            try applying(
                inventory.applications.filter { !$0.connectors.isEmpty }.map { .remove(["spec", "applications", $0.name, "connectors"]) })
        }
    }

    package func with(_ ssh: SSHSettings) throws(Failure) -> Self {
        let values: [(name: String, value: YAMLEditor.Value?)] = [
            ("user", ssh.user.map { .string($0) }), ("port", ssh.port.map { .integer($0) }), ("key", ssh.key.map { .string($0) }),
            ("jump", ssh.jump.map { .string($0) }),
        ]
        let addresses: [Edit] = ssh.addresses.sorted { $0.key < $1.key }.map {
            .set(["spec", "ssh", "addresses", $0.key], .string($0.value))
        }
        return try applying(values.compactMap { name, value in value.map { .set(["spec", "ssh", name], $0) } } + addresses)
    }

    private func requireHosts(_ names: Set<String>) throws(Failure) {
        let unknown = names.subtracting(inventory.hosts.map(\.name)).sorted()
        guard unknown.isEmpty else { throw Failure(lines: unknown.map { "the inventory has no host \(QuotedScalar.printable($0))" }) }
    }

    private enum Edit {
        case set([String], YAMLEditor.Value, shorthand: String? = nil)
        case remove([String])

        var instruction: String {
            switch self {
            case .set(let path, let value, _): "set \(path.joined(separator: ".")) to \(QuotedScalar.printable(value.text))"
            case .remove(let path): "remove \(path.joined(separator: "."))"
            }
        }
    }

    private func applying(_ edits: [Edit]) throws(Failure) -> Self {
        if edits.isEmpty { return self }
        func failure(_ reasons: [String]) -> Failure {
            Failure(lines: ["cannot edit the inventory to " + edits.map(\.instruction).joined(separator: " and ") + ":"] + reasons)
        }
        var text = text
        var expected = Self.values(inventory.resolved)
        var removed: [[String]] = []
        do throws(YAMLError) {
            for edit in edits {
                switch edit {
                case .set(let path, let value, let shorthand):
                    text = try YAMLEditor(text).setting(path, to: value, shorthand: shorthand)
                    expected[path] = value.text
                case .remove(let path):
                    text = try YAMLEditor(text).removing(path)
                    expected = expected.filter { !$0.key.starts(with: path) }
                    removed.append(path)
                }
            }
        } catch { throw failure(["\(error); edit the file by hand"]) }
        let result: Self
        do throws(Failure) { result = try Self(parsing: text, name: "edited inventory") } catch { throw failure(error.lines) }
        guard Self.values(result.inventory.resolved, removed: removed) == expected else {
            throw failure(["the edit would not change exactly these settings; edit the file by hand"])
        }
        return result
    }

    /// Every scalar setting by its path, including defaults, except for those that have taken the place of a removed group.
    private static func values(_ root: ResolvedSetting, removed: [[String]] = []) -> [[String]: String] {
        var found: [[String]: String] = [:]
        func visit(_ setting: ResolvedSetting, _ path: [String]) {
            if setting.place == nil, removed.contains(path) { return }
            switch setting.content {
            case .absent: break
            case .list(let items): for (index, item) in items.enumerated() { visit(item, path + [String(index)]) }
            case .record(let members), .table(let members): for member in members { visit(member.value, path + [member.name]) }
            default: found[path] = setting.shown
            }
        }
        visit(root, [])
        return found
    }
}
