// The progress that an operation publishes to the hosts for observers: its safety check results, its current step, and what it is waiting
// for. Only the coordinator knows this; agents see individual steps.

import JSON
import Primitives
import Protobuf

package struct OperationNews: HostOrder {
    package static let name = "news"

    package struct Gate: Sendable, Equatable {
        package enum State: String, Sendable { case passed, told, overridden, refused, waits }

        package var name: String
        package var state: State
        /// What was found, or what is waited for.
        package var seen: String

        package init(_ name: String, _ state: State, _ seen: String) {
            self.name = name
            self.state = state
            self.seen = seen
        }
    }

    private static let gatesMax = 32
    private static let textMax = 500

    package var operation = ""
    /// A sequence number. Updates can arrive out of order, and the highest number wins.
    package var number: Int64 = 0
    package var gates: [Gate] = []
    /// `3 of 9: add kv4 as a learner`
    package var step = ""
    /// Empty while nothing is waited for.
    package var waiting = ""

    package init() {}

    package init?(_ json: JSONValue) {
        guard let operation = json["operation"]?.string, let number = json["number"]?.int64 else { return nil }
        func text(_ value: JSONValue?) -> String { String((value?.string ?? "").prefix(Self.textMax)) }
        self.operation = operation
        self.number = number
        step = text(json["step"])
        waiting = text(json["waiting"])
        gates = (json["gates"]?.array ?? []).prefix(Self.gatesMax).compactMap { gate in
            guard let state = gate["state"]?.string.flatMap(Gate.State.init) else { return nil }
            return Gate(text(gate["name"]), state, text(gate["seen"]))
        }
    }

    package var json: JSONValue {
        .object([
            .init("operation", .string(operation)), .init("number", .number(number)), .init("step", .string(step)),
            .init("waiting", .string(waiting)),
            .init(
                "gates",
                .array(
                    gates.map { gate in
                        .object([
                            .init("name", .string(gate.name)), .init("state", .string(gate.state.rawValue)),
                            .init("seen", .string(gate.seen)),
                        ])
                    })),
        ])
    }

    /// A check may be evaluated more than once; the latest result replaces earlier ones.
    package mutating func note(_ gate: Gate) {
        if let place = gates.firstIndex(where: { $0.name == gate.name }) { gates[place] = gate } else { gates.append(gate) }
    }

    package mutating func note(_ report: GateReport) {
        let refusals = report.refusals
        for verdict in report.verdicts where verdict.gate != .margin {
            let state: Gate.State =
                verdict.isOnlyTold ? .told : verdict.passes ? .passed : refusals.contains(verdict) ? .refused : .overridden
            note(Gate(verdict.gate.rawValue, state, verdict.evidence))
        }
    }
}

extension AgentPB.Operation {
    /// Nil if the coordinator has published no progress.
    package var parsedNews: OperationNews? { news.isEmpty ? nil : (try? JSONValue(parsing: news)).flatMap(OperationNews.init) }
}
