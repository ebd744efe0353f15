// Requests about the release that a host's member would be rolled back to.

import JSON

/// Query `rollback-target`: returns the directory name of the previous installed release, or an empty string if there is none.
package struct RollbackTargetQuery: ParameterlessCommand {
    package static let name = "rollback-target"
    package init() {}
}

/// Step `set-rollback-target`: sets the installed release to roll back to. An empty name disables rollback, so the old release may be deleted.
package struct RollbackTargetCommand: AgentCommand {
    package static let name = "set-rollback-target"

    package var slot: String

    package init(to slot: String = "") { self.slot = slot }
    package init?(_ json: JSONValue) {
        guard let slot = json["release"]?.string else { return nil }
        self.slot = slot
    }
    package var json: JSONValue { .object([.init("release", .string(slot))]) }
}
