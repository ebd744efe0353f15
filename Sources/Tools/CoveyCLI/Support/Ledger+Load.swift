// Reads the membership file of a local cluster, or the copy on a host.

import Crypto
import Inventory
import JSON
import Linux
import Operations
import Rules

extension Ledger {
    /// Nil when the file is not a ledger.
    static func load(_ path: String) throws(OperationError) -> Ledger? {
        let bytes: [UInt8]
        do throws(SystemError) { bytes = try FileSystem.read(path) } catch {
            throw OperationError(.failed, text: "\(error)")
        }
        // Whatever is wrong inside, the file is not a ledger.
        guard let json = try? JSONValue(parsing: bytes) else { return nil }
        return Ledger(json)
    }
}
