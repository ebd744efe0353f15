// The inventory file that cloud-init or configuration management puts on a host. It is read again when it changes, by the same code
// as in every command. Checking whether it has changed costs one stat.

import Crypto
import Glibc
import Inventory
import Linux
import Operations
import Primitives

package struct InventoryWatcher: Sendable {
    package struct Content: Sendable {
        package var inventory: Inventory
        /// The text as written. Hosts may have different texts that mean the same.
        package var text: String

        package init(inventory: Inventory, text: String) {
            self.inventory = inventory
            self.text = text
        }

        package var digest: String { inventory.digest.hex }
        package var generation: Int64 { inventory.generation }

        /// True when both mean the same and have the same generation. False when the text is not an inventory.
        package func isSame(as other: String) -> Bool {
            if other == text { return true }
            guard let read = try? InventoryFile.parse(Array(other.utf8), "inventory").inventory else { return false }
            return read.digest == inventory.digest && read.generation == generation
        }
    }

    package enum State: Sendable {
        case none
        /// One line for each problem: file, line, column.
        case broken([String])
        case good(Content)
    }

    package static let defaultPath = "/etc/covey/inventory.yaml"

    let path: String
    package private(set) var state = State.none
    private var stamp: [Int64] = []

    package init(path: String) { self.path = path }

    var content: Content? { if case .good(let content) = state { content } else { nil } }

    /// Returns true when the file has changed.
    package mutating func reloadIfChanged() -> Bool {
        let found: FileStatus?
        do throws(SystemError) { found = try FileSystem.statusIfExists(path) } catch {
            let failure = [-Int64(error.code)]
            defer { stamp = failure }
            state = .broken(["\(path): error: \(error)"])
            return stamp != failure
        }
        guard let status = found else {
            let wasThere = !stamp.isEmpty
            stamp = []
            state = .none
            return wasThere
        }
        let seen = status.stamp
        guard seen != stamp else { return false }
        // Recorded before the file is read, so that a change in between is noticed next time.
        stamp = seen
        // Whoever can write this file decides what runs here.
        if status.user != 0 && status.user != geteuid() {
            state = .broken(["\(path): error: the file is owned neither by root nor by the agent's user; run: chown root \(path)"])
        } else {
            state = Self.read(path)
        }
        return true
    }

    private static func read(_ path: String) -> State {
        let file: FileSystem.Contents
        do throws(SystemError) { file = try FileSystem.readWithMode(path) } catch { return .broken(["\(path): error: \(error)"]) }
        guard file.mode & 0o022 == 0 else {
            return .broken(["\(path): error: the file is writable by group or others; run: chmod go-w \(path)"])
        }
        do throws(InventoryFile.Failure) {
            let read = try InventoryFile.parse(file.bytes, path)
            return .good(Content(inventory: read.inventory, text: String(decoding: file.bytes, as: UTF8.self)))
        } catch { return .broken(error.lines) }
    }
}
