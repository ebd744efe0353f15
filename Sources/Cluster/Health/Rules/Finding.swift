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
    /// What the agents or a running operation are doing about it.
    package var repair: String?

    package var id: ID { ID(code: cause.code, host: cause.host) }
    package var level: ClusterReport.HealthLevel { consequences.reduce(cause.level) { max($0, $1.level) } }

    var symptoms: [Symptom] { [cause] + consequences }

    /// Those of the cause come first.
    package var remedies: [Remedy] {
        symptoms.flatMap(\.remedies).reduce(into: []) { if !$0.contains($1) { $0.append($1) } }
    }

    /// Whether nothing is asked of an operator, because it is being repaired.
    package var isLeftToRepair: Bool { repair != nil && remedies.isEmpty }

    /// One line with the cause, what to do, and what is already being done.
    package func headline(file: String) -> String {
        let advice = cause.remedies.isEmpty ? consequences.first { !$0.remedies.isEmpty } : nil
        return [cause.line(file: file), advice?.line(file: file), repair].compactMap(\.self).joined(separator: "; ")
    }

    func explains(_ other: Finding) -> Bool {
        id != other.id && cause.code.consequences.contains(other.cause.code)
            && (id.host == nil || other.id.host == nil || id.host == other.id.host)
    }

    package func json(file: String) -> JSONValue {
        .object([
            .init("code", .string(cause.code.name)), .init("host", cause.host.map { .string($0) } ?? .null),
            .init("level", .string(level.name)), .init("cause", .string(cause.text)),
            .init("consequences", .array(consequences.map { .string($0.text) })),
            .init("remedies", .array(remedies.map { .string($0.command(file: file)) })),
            .init("since", since.map { .number($0) } ?? .null), .init("repair", repair.map { .string($0) } ?? .null),
        ])
    }
}

extension Finding {
    /// Reads as much of `json(file:)` as is needed to report the finding's end.
    package init?(published json: JSONValue) {
        guard let code = json["code"]?.string, let text = json["cause"]?.string,
            let level = ClusterReport.HealthLevel.allCases.first(where: { $0.name == json["level"]?.string })
        else { return nil }
        self.init(cause: Symptom(FindingCode(published: code), on: json["host"]?.string, level, text), since: json["since"]?.int64)
    }
}

extension ClusterReport {
    /// The most serious first.
    package var findings: [Finding] {
        func weight(_ finding: Finding) -> (HealthLevel, Int) {
            (finding.level, finding.symptoms.contains { FindingCode.outages.contains($0.code) } ? 1 : 0)
        }
        return findingsInOrderOfRepair.sorted { weight($0) > weight($1) }
    }

    /// A remedy may be refused until those of the earlier findings have been applied.
    package var findingsInOrderOfRepair: [Finding] {
        var found = groupedSymptoms
        while let effect = found.firstIndex(where: { one in found.contains { $0.explains(one) } }) {
            let merged = found.remove(at: effect)
            if let cause = found.firstIndex(where: { $0.explains(merged) }) { found[cause].consequences += merged.symptoms }
        }
        for index in found.indices {
            let id = found[index].id
            let isOfMember = found[index].symptoms.contains { $0.code.role == .memberState && $0.host == id.host }
            found[index].since = startTimes[id]
            found[index].repair = id.code == .noSpace ? repairs.space : id.host.flatMap { isOfMember ? repairs.members[$0] : nil }
        }
        func position(_ finding: Finding) -> Int {
            let own = symptoms.indices.filter { finding.symptoms.contains(symptoms[$0]) }
            return own.first { !symptoms[$0].remedies.isEmpty } ?? own.first ?? 0
        }
        return found.sorted { position($0) < position($1) }
    }

    private var groupedSymptoms: [Finding] {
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
            } else if votersHealthy < quorum, symptom.code.role == .detail || FindingCode.ofBackups.contains(symptom.code) {
                availability.append(symptom)
            } else {
                found.append(Finding(cause: symptom))
            }
        }
        // A recovery would discard the work of an open operation, so it is advised only after that operation's own remedies.
        if let operation = found.firstIndex(where: { $0.cause.code == .operation && !$0.cause.remedies.isEmpty }) {
            found[operation].consequences += availability.filter { !$0.remedies.isEmpty }
            availability.removeAll { !$0.remedies.isEmpty }
        }
        let voters = ailing.indices.filter { index in rows.contains { $0.isVoter && $0.host.name == ailing[index] } }
        for index in voters { found[index].consequences += availability }
        if voters.isEmpty, let first = availability.first {
            found.insert(Finding(cause: first, consequences: Array(availability.dropFirst())), at: 0)
        }
        return found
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
