// A request that an operation sends to a host, beyond the messages of agent.proto. It is a value known to both sides and travels as
// JSON. A new step needs only such a type and its file in `Agent/Steps`; the protocol does not change.
//
//     struct TakeBackup: HostOrder {
//         static let name = "backup"
//         var target: String
//         init?(_ json: JSONValue) { ... }
//         var json: JSONValue { .object([.init("target", .string(target))]) }
//     }

import JSON
import Protobuf

package protocol HostOrder: Sendable, Equatable {
    /// The name of the step, on the wire and in journals: lower-case letters and dashes.
    static var name: String { get }
    /// Nil when the JSON is not such an order.
    init?(_ json: JSONValue)
    var json: JSONValue { get }
}

/// An order without parameters.
package protocol PlainOrder: HostOrder { init() }

extension PlainOrder {
    package init?(_ json: JSONValue) {
        guard json.members != nil else { return nil }
        self.init()
    }
    package var json: JSONValue { .object([]) }
}

/// An order as it is sent, with a header that says who gives it.
package struct Ordered<Order: HostOrder>: WireMessage {
    package var header: AgentPB.StepHeader?
    /// The order that was read; nil when the text was not an order.
    package private(set) var wanted: Order?

    package init() {}
    package init(_ wanted: Order, header: AgentPB.StepHeader?) {
        self.wanted = wanted
        self.header = header
    }

    /// An agent that does not know the order answers that there is no such method.
    package static var method: MethodDescriptor {
        MethodDescriptor("/coveyagentpb.Orders/\(Order.name)", descriptor, OrderAnswer.descriptor)
    }

    package mutating func merge(from reader: inout WireReader) throws(WireError) {
        var text = ""
        while let field = try reader.nextField() {
            switch field {
            case 1: try reader.read(&header)
            case 2: try reader.read(&text)
            default: try reader.skip()
            }
        }
        // Text that is not JSON is not an order.
        if let json = try? JSONValue(parsing: text) { wanted = Order(json) }
    }

    package func encode(into writer: inout WireWriter) {
        writer.field(2, wanted?.json.text() ?? "")
        writer.field(1, header)
    }

    package static var descriptor: MessageDescriptor {
        MessageDescriptor(
            "coveyagentpb.Ordered",
            [FieldDescriptor(1, "header", .message({ AgentPB.StepHeader.descriptor }), .explicit), FieldDescriptor(2, "order", .string)])
    }
}

/// The answer to an order: like `StepResponse`, with facts for the caller.
package struct OrderAnswer: WireMessage {
    package var isChanged = false
    package var evidence = ""
    private var text = ""

    package init() {}
    package init(isChanged: Bool, evidence: String, facts: JSONValue = .null) {
        self.isChanged = isChanged
        self.evidence = evidence
        self.facts = facts
    }

    /// Null when there are no facts.
    package var facts: JSONValue {
        // Text that is not JSON contains no facts.
        get { (try? JSONValue(parsing: text)) ?? .null }
        set { text = newValue == .null ? "" : newValue.text() }
    }

    package mutating func merge(from reader: inout WireReader) throws(WireError) {
        while let field = try reader.nextField() {
            switch field {
            case 1: try reader.read(&isChanged)
            case 2: try reader.read(&evidence)
            case 3: try reader.read(&text)
            default: try reader.skip()
            }
        }
    }

    package func encode(into writer: inout WireWriter) {
        writer.field(3, text)
        writer.field(2, evidence)
        writer.field(1, isChanged)
    }

    package static let descriptor = MessageDescriptor(
        "coveyagentpb.OrderAnswer",
        [FieldDescriptor(1, "is_changed", .bool), FieldDescriptor(2, "evidence", .string), FieldDescriptor(3, "facts", .string)])
}
