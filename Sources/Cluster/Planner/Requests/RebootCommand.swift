// Reboots a host.

import JSON

package struct RebootCommand: AgentCommand {
    package static let name = "reboot"
    /// The boot that is to end, so that a repeated request does nothing.
    package var bootID: String

    package init(bootID: String) { self.bootID = bootID }

    package init?(_ json: JSONValue) {
        guard let id = json["bootID"]?.string, !id.isEmpty else { return nil }
        bootID = id
    }

    package var json: JSONValue { .object([.init("bootID", .string(bootID))]) }
}
