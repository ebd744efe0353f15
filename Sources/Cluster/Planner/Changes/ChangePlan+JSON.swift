// A plan as JSON, for `covey apply -o json`.

import Inventory
import JSON

extension ChangePlan {
    package func json(_ inventory: Inventory) -> JSONValue {
        let kind =
            switch kind {
            case .bootstrap: "bootstrap"
            case .change: "change"
            case .refresh: "refresh"
            case .roll: "roll"
            case .nothing: "nothing"
            }
        return .object([
            .init("schemaVersion", .number(1)), .init("cluster", .string(inventory.name)),
            .init("clusterID", .string(ledger?.clusterID ?? "")), .init("generation", .number(ledger?.generation ?? 0)),
            .init("inventory", .string(inventory.digest.hex)), .init("plan", .string(hash)), .init("kind", .string(kind)),
            .init(
                "steps",
                .array(
                    steps.map { step in
                        .object([
                            .init("step", .string(Self.describe(step.action))), .init("voters", .number(step.votersAfter)),
                            .init("tolerance", .number(step.toleranceAfter)), .init("isOneWay", .bool(step.isIrreversible)),
                            .init("checks", .array(step.checks.map { .string($0) })),
                        ])
                    })),
            .init(
                "differences",
                .array(
                    differences.map { one in
                        .object([
                            .init("host", .string(one.host)), .init("what", .string(one.found.what)),
                            .init("lines", .array(one.found.lines.map { .string($0) })), .init("remedy", .string(one.found.remedy)),
                        ])
                    })),
            .init("dataWarnings", .array(dataWarnings.map { .string($0) })),
            .init(
                "unhealthy", .array(unhealthyMembers.map { .object([.init("host", .string($0.host)), .init("what", .string($0.what))]) })),
        ])
    }
}
