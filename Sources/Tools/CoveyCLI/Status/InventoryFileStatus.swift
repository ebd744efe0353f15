// The reconciler's status message, for `covey status` on a host.

import Crypto
import JSON
import Linux
import Primitives
import Rules

enum InventoryFileStatus {

    /// Reads what the agent left on its host; nil when there is nothing new.
    static func readLocal(in directory: String) -> String? {
        // The note is only a hint, and users other than root may have no access to it.
        guard let bytes = bestEffort({ try FileSystem.read(directory + "/convergence.json") }), let json = try? JSONValue(parsing: bytes),
            let file = json["file"]?.string, let message = json["message"]?.string,
            !message.isEmpty && json["isSettled"]?.bool != true
        else { return nil }
        return "\(file): \(message)"
    }
}
