// Reads and checks an inventory file. The result is the inventory, or lines that say what is wrong with it.

import Crypto
import Inventory
import Linux
import Primitives
import YAML

package struct InventoryFile {
    package var path: String
    package var inventory: Inventory
    package var warnings: [InventoryProblem]

    package init(path: String, inventory: Inventory, warnings: [InventoryProblem]) {
        self.path = path
        self.inventory = inventory
        self.warnings = warnings
    }

    /// Why the file could not be read, one problem per line.
    package struct Failure: Error, Equatable, CustomStringConvertible {
        package var lines: [String]
        package var description: String { lines.joined(separator: "\n") }
    }

    package static func read(_ path: String) throws(Failure) -> InventoryFile {
        let bytes: [UInt8]
        do throws(PKIError) { bytes = try PKIFileSystem.read(path) } catch {
            throw Failure(lines: ["\(path): \(reason(error))"])
        }
        return try parse(bytes, path)
    }

    package static func parse(_ bytes: [UInt8], _ path: String) throws(Failure) -> InventoryFile {
        let root: YAMLNode?
        do throws(YAMLError) { root = try YAMLNode.parse(bytes) } catch {
            throw Failure(lines: ["\(path):\(error.line):1: error: \(error.problem)"])
        }
        let reading = Inventory.read(root.map(plain))
        guard let inventory = reading.inventory else {
            throw Failure(lines: reading.problems.map { $0.line(file: path) })
        }
        return InventoryFile(path: path, inventory: inventory, warnings: reading.warnings)
    }

    /// Comments out `spec.hooks` in an inventory that came from a backup, before it becomes an operator's own file. If the result
    /// cannot be shown to have no hooks, every line is commented out.
    package static func disablingHooks(in text: String) -> String {
        func hasNoHooks(_ text: String) -> Bool { (try? parse(Array(text.utf8), "inventory"))?.inventory.hooks.isEmpty == true }
        if hasNoHooks(text) { return text }
        let lines = text.split(omittingEmptySubsequences: false, whereSeparator: \.isNewline)
        var blockIndent: Int?
        let edited = lines.map { line -> String in
            let content = line.drop { $0 == " " }
            let indent = line.count - content.count
            if content.isEmpty || content.hasPrefix("#") { return String(line) }
            if let outer = blockIndent, indent <= outer { blockIndent = nil }
            if blockIndent == nil, content.hasPrefix("hooks:") { blockIndent = indent }
            return blockIndent == nil ? String(line) : "# \(line)"
        }.joined(separator: "\n")
        return hasNoHooks(edited) ? edited : lines.map { "# \($0)\n" }.joined()
    }

    /// Converts YAML into the core's own nodes, because core modules do not know YAML.
    package static func plain(_ node: YAMLNode) -> ParsedInventoryNode {
        let place = SourcePosition(line: node.line, column: node.column)
        switch node.content {
        case .scalar(let text, let isPlain): return ParsedInventoryNode(.scalar(text, plain: isPlain), at: place)
        case .sequence(let items): return ParsedInventoryNode(.sequence(items.map(plain)), at: place)
        case .mapping(let entries):
            return ParsedInventoryNode(.mapping(entries.map { ParsedInventoryNode.Entry(plain($0.key), plain($0.value)) }), at: place)
        }
    }

    private static func reason(_ error: PKIError) -> String {
        if case .file(let system) = error { system.reason } else { "\(error)" }
    }
}
