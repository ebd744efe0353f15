import JSON

/// Step `change-engine`: converts the data of this host's stopped member to another engine. The member keeps its identity and its log, and
/// the old data is kept beside the new.
package struct ChangeEngineCommand: AgentCommand {
    package static let name = "change-engine"

    /// `covey` or `etcd`.
    package var engine: String

    package init(to engine: String) { self.engine = engine }
    package init?(_ json: JSONValue) {
        guard let engine = json["engine"]?.string, engine == "covey" || engine == "etcd" else { return nil }
        self.engine = engine
    }
    package var json: JSONValue { .object([.init("engine", .string(engine))]) }
}
