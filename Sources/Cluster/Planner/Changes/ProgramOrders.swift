// The requests of an operation about the program that a host's member ran before.

import JSON

/// Ask for the version slot of the previous program. The answer is a text; it is empty when there is none to go back to. Question
/// `former-program`.
package struct FormerProgram: PlainOrder {
    package static let name = "former-program"
    package init() {}
}

/// Set the version slot to go back to. Empty means that nobody will go back, so the slot may be deleted. Step `lead-back`.
package struct LeadBack: HostOrder {
    package static let name = "lead-back"

    package var slot: String

    package init(to slot: String = "") { self.slot = slot }
    package init?(_ json: JSONValue) {
        guard let slot = json["slot"]?.string else { return nil }
        self.slot = slot
    }
    package var json: JSONValue { .object([.init("slot", .string(slot))]) }
}
