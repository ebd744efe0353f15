// The orders to hosts when a cluster is rebuilt from one copy of its data. The steps are in `Agent/Steps`.

import JSON
import Planner
import Recovery

/// The steps of one `FoundingOrder`.
package protocol FoundingStep: HostOrder {
    var founding: FoundingOrder { get }
    init(_ founding: FoundingOrder)
}

extension FoundingStep {
    package init?(_ json: JSONValue) {
        guard let founding = FoundingOrder(json) else { return nil }
        self.init(founding)
    }

    package var json: JSONValue { founding.json }
}

/// Expect a backup. The answer says how many bytes of it are already there.
package struct ReceiveBackup: FoundingStep {
    package static let name = "receive-backup"
    package let founding: FoundingOrder
    package init(_ founding: FoundingOrder) { self.founding = founding }
}

/// Make the data of the new incarnation, beside the old data.
package struct MakeData: FoundingStep {
    package static let name = "make-data"
    package let founding: FoundingOrder
    package init(_ founding: FoundingOrder) { self.founding = founding }
}

/// Set the old data aside, and put the new data in its place.
package struct PutDataInPlace: FoundingStep {
    package static let name = "put-data-in-place"
    package let founding: FoundingOrder
    package init(_ founding: FoundingOrder) { self.founding = founding }
}

/// Give up the new data before it is in place.
package struct LeaveData: FoundingStep {
    package static let name = "leave-data"
    package let founding: FoundingOrder
    package init(_ founding: FoundingOrder) { self.founding = founding }
}

/// A question: what is left of a host's member?
package struct MemberRemains: PlainOrder {
    package static let name = "remains"
    package init() {}
}
