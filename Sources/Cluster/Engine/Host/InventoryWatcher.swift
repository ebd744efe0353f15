// The inventory file that cloud-init or configuration management puts on a host. Checking whether it has changed costs one stat.

import Glibc
import Inventory
import Linux
import Rules

package struct InventoryWatcher: Sendable {

    package enum State: Sendable {
        case none
        /// One line for each problem: file, line, column.
        case broken([String])
        case good(InventoryDocument)

        package var document: InventoryDocument? { if case .good(let document) = self { document } else { nil } }
    }

    let path: String
    package private(set) var state = State.none
    private var stamp: [Int64] = []

    private let host: HostRecord
    private let disk: any Disk

    package init(path: String, of host: HostRecord, on disk: any Disk) { (self.path, self.host, self.disk) = (path, host, disk) }

    package var document: InventoryDocument? { state.document }

    /// Returns true when the file has changed.
    @discardableResult
    package mutating func reloadIfChanged() -> Bool {
        let found: FileStatus?
        do throws(SystemError) { found = try disk.statusIfExists(path) } catch {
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
        // Anyone who can write this file decides what runs on this host.
        if status.user != 0 && status.user != geteuid() {
            state = .broken(["\(path): error: the file is owned neither by root nor by the agent's user; run: chown root \(path)"])
        } else {
            state = read()
        }
        return true
    }

    private func read() -> State {
        let file: FileSystem.Contents
        do throws(SystemError) { file = try disk.readWithMode(path) } catch { return .broken(["\(path): error: \(error)"]) }
        guard file.mode & 0o022 == 0 else {
            return .broken(["\(path): error: the file is writable by group or others; run: chmod go-w \(path)"])
        }
        let document: InventoryDocument
        do throws(InventoryDocument.Failure) {
            document = try InventoryDocument(parsing: String(decoding: file.bytes, as: UTF8.self), name: path)
        } catch { return .broken(error.lines) }
        let (name, uid) = (document.inventory.name, document.inventory.uid ?? host.uid)
        guard name == host.cluster, uid == host.uid else {
            let other = name == host.cluster ? "\(name) (\(uid))" : name
            return .broken(["\(path): error: the file is for cluster \(other), but this host belongs to \(host.cluster) (\(host.uid))"])
        }
        return .good(document)
    }
}
