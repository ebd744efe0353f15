// The health rules emit symptoms. A finding is the cause among related symptoms, with the others as its consequences (ADR 49).

import Advice
import JSON

package struct Symptom: Sendable, Equatable {
    package var code: FindingCode
    /// Nil if it concerns the whole cluster.
    package var host: String?
    /// `healthy` if other symptoms decide how serious it is.
    package var level: ClusterReport.HealthLevel
    package var text: String
    package var remedies: [Remedy]

    package init(_ code: FindingCode, on host: String? = nil, _ level: ClusterReport.HealthLevel, _ text: String, _ remedies: [Remedy] = [])
    {
        self.code = code
        self.host = host
        self.level = level
        self.text = text
        self.remedies = remedies
    }

    /// Whether its first remedy is carried out on a host.
    var repairsHost: Bool { remedies.first?.isOnHost == true }

    package func line(file: String) -> String { remedies.isEmpty ? text : "\(text): \(remedies.text(file: file))" }
}

package struct Finding: Sendable, Equatable {
    /// It stays the same for as long as the cause lasts.
    package struct ID: Sendable, Hashable {
        package var code: FindingCode
        package var host: String?
    }

    package var cause: Symptom
    package var consequences: [Symptom] = []
    /// When it was first observed, in seconds since 1970; nil for a single observation.
    package var since: Int64?

    package var id: ID { ID(code: cause.code, host: cause.host) }
    package var level: ClusterReport.HealthLevel { consequences.reduce(cause.level) { max($0, $1.level) } }

    /// Those of the cause come first.
    package var remedies: [Remedy] {
        ([cause] + consequences).flatMap(\.remedies).reduce(into: []) { if !$0.contains($1) { $0.append($1) } }
    }

    func json(file: String) -> JSONValue {
        .object([
            .init("code", .string(cause.code.name)), .init("host", cause.host.map { .string($0) } ?? .null),
            .init("level", .string(level.name)), .init("cause", .string(cause.text)),
            .init("consequences", .array(consequences.map { .string($0.text) })),
            .init("remedies", .array(remedies.map { .string($0.command(file: file)) })),
            .init("since", since.map { .number($0) } ?? .null),
        ])
    }
}

extension ClusterReport {
    /// The most serious first.
    package var findings: [Finding] {
        let ailing = hostsWithFailedMembers
        var found = ailing.map { host in
            let related = symptoms.filter { $0.host == host && $0.code.role <= .detail }.sorted { $0.code.role < $1.code.role }
            return Finding(cause: related[0], consequences: Array(related.dropFirst()))
        }
        var availability: [Symptom] = []
        for symptom in symptoms where symptom.code.role > .detail || !ailing.contains(where: { $0 == symptom.host }) {
            if symptom.code.role == .availability || symptom.code.role == .memberState {
                availability.append(symptom)
            } else if let index = found.lastIndex(where: { Self.belongs(symptom, to: $0) }) {
                found[index].consequences.append(symptom)
            } else if symptom.code.role == .detail, votersHealthy < quorum {
                availability.append(symptom)
            } else {
                found.append(Finding(cause: symptom))
            }
        }
        let voters = ailing.indices.filter { index in rows.contains { $0.isVoter && $0.host.name == ailing[index] } }
        for index in voters { found[index].consequences += availability }
        if voters.isEmpty, let first = availability.first {
            found.insert(Finding(cause: first, consequences: Array(availability.dropFirst())), at: 0)
        }
        for index in found.indices { found[index].since = startTimes[found[index].id] }
        return found.sorted { $0.level > $1.level }
    }

    /// Without a quorum no member serves, so one that responds is not counted unless its host has a fault.
    private var hostsWithFailedMembers: [String] {
        rows.map(\.host.name).filter { host in
            let own = symptoms.filter { $0.host == host && $0.code.role <= .memberState }
            guard own.contains(where: { $0.code.role == .memberState }) else { return false }
            return votersHealthy >= quorum || own.contains { $0.code != .memberNotServing }
        }
    }

    private static func belongs(_ symptom: Symptom, to finding: Finding) -> Bool {
        symptom.host == finding.cause.host && (symptom.code == finding.cause.code || symptom.code == .advice)
    }
}
