// Requests about the release that a host's member would be rolled back to.

import JSON

/// Query `rollback-target`: returns the directory name of the previous installed release, or an empty string if there is none.
package struct RollbackTargetQuery: ParameterlessCommand {
    package static let name = "rollback-target"
    package init() {}
}

/// Step `set-rollback-target`: sets the installed release to roll back to. An empty name disables rollback, so the old release may be
/// deleted.
package struct RollbackTargetCommand: AgentCommand {
    package static let name = "set-rollback-target"

    package var release: String

    package init(to release: String = "") { self.release = release }
    package init?(_ json: JSONValue) {
        guard let release = json["release"]?.string else { return nil }
        self.release = release
    }
    package var json: JSONValue { .object([.init("release", .string(release))]) }
}
