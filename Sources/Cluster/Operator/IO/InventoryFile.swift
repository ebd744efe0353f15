// An inventory together with the path that it was read from.

import Inventory
import Linux
import Primitives

package struct InventoryFile: Sendable {
    package typealias Failure = InventoryDocument.Failure

    package var path: String
    package var document: InventoryDocument

    package var inventory: Inventory { document.inventory }
    package var warnings: [InventoryProblem] { document.warnings }

    package init(path: String, document: InventoryDocument) { (self.path, self.document) = (path, document) }

    package static func read(_ path: String) throws(Failure) -> InventoryFile {
        let bytes: [UInt8]
        do throws(SystemError) { bytes = try FileSystem.read(path) } catch { throw Failure(lines: ["\(path): \(error.reason)"]) }
        return try parse(bytes, path)
    }

    package static func parse(_ bytes: [UInt8], _ path: String) throws(Failure) -> InventoryFile {
        guard let text = String(validating: bytes, as: UTF8.self) else {
            throw Failure(lines: ["\(path):1:1: error: the file is not valid UTF-8"])
        }
        return InventoryFile(path: path, document: try InventoryDocument(parsing: text, name: path))
    }
}
