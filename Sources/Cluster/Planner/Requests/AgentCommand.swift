// A command that an operation sends to an agent as JSON, without a message of its own in agent.proto. To add a step, declare a conforming
// type and implement the step in `Agent/Steps`; agent.proto does not change.
//
//     struct TakeBackup: AgentCommand {
//         static let name = "backup"
//         var target: String
//         init?(_ json: JSONValue) { ... }
//         var json: JSONValue { .object([.init("target", .string(target))]) }
//     }

import AgentProtocol
import JSON
import Protobuf

package protocol AgentCommand: Sendable, Equatable {
    /// The name of the step, on the wire and in journals: lower-case letters and dashes.
    static var name: String { get }
    /// Nil if the JSON is not this command.
    init?(_ json: JSONValue)
    var json: JSONValue { get }
}

/// A command without parameters.
package protocol ParameterlessCommand: AgentCommand { init() }

extension ParameterlessCommand {
    package init?(_ json: JSONValue) {
        guard json.members != nil else { return nil }
        self.init()
    }
    package var json: JSONValue { .object([]) }
}

/// A command on the wire, with a header that identifies the operation.
package struct CommandRequest<Payload: AgentCommand>: WireMessage {
    package var header: AgentPB.StepHeader?
    /// The decoded command; nil if it was invalid.
    package private(set) var command: Payload?

    package init() {}
    package init(_ wanted: Payload, header: AgentPB.StepHeader?) {
        self.command = wanted
        self.header = header
    }

    /// An agent that does not know the command responds that the method does not exist.
    package static var method: MethodDescriptor {
        MethodDescriptor("/coveyagentpb.Commands/\(Payload.name)", descriptor, CommandResponse.descriptor)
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
        // Invalid JSON leaves the command nil.
        if let json = try? JSONValue(parsing: text) { command = Payload(json) }
    }

    package func encode(into writer: inout WireWriter) {
        writer.field(2, command?.json.text() ?? "")
        writer.field(1, header)
    }

    package static var descriptor: MessageDescriptor {
        MessageDescriptor(
            "coveyagentpb.CommandRequest",
            [FieldDescriptor(1, "header", .message({ AgentPB.StepHeader.descriptor }), .explicit), FieldDescriptor(2, "command", .string)])
    }
}

/// The response to a command: like `StepResponse`, plus a JSON result.
package struct CommandResponse: WireMessage {
    package var isChanged = false
    package var evidence = ""
    private var text = ""

    package init() {}
    package init(isChanged: Bool, evidence: String, facts: JSONValue = .null) {
        self.isChanged = isChanged
        self.evidence = evidence
        self.facts = facts
    }

    /// The command's JSON result; null if it has none.
    package var facts: JSONValue {
        // Invalid JSON is treated as no result.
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
        "coveyagentpb.CommandResponse",
        [FieldDescriptor(1, "is_changed", .bool), FieldDescriptor(2, "evidence", .string), FieldDescriptor(3, "facts", .string)])
}
