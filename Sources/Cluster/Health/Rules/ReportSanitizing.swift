// A host may report anything. Reports are sanitized once, on arrival, so that no later arithmetic overflows and no text can pose as a line
// of the command's own output or as its advice.

import Advice
import AgentProtocol
import Inventory

extension Int64 {
    /// Limited to 0...2^48, which exceeds any real size, count or time in seconds.
    package var bounded: Int64 { Swift.max(0, Swift.min(self, 1 << 48)) }
}

extension UInt64 {
    package var bounded: UInt64 { Swift.min(self, 1 << 48) }
}

extension String {
    /// A text from a host: one line of limited length.
    package var reported: String {
        // Terminals also interpret DEL and the C1 controls.
        func isControl(_ scalar: Unicode.Scalar) -> Bool { scalar.value < 0x20 || (0x7f...0x9f).contains(scalar.value) }
        guard utf8.count > 600 || unicodeScalars.contains(where: isControl) else { return self }
        return String(String.UnicodeScalarView(unicodeScalars.prefix(600).map { isControl($0) ? " " : $0 }))
    }
}

extension AgentPB.CertificateState {
    fileprivate var sanitized: Self {
        var copy = self
        copy.otherNames = otherNames.prefix(64).map(\.reported)
        (copy.notBefore, copy.notAfter, copy.due) = (notBefore.bounded, notAfter.bounded, due.bounded)
        (copy.name, copy.serial, copy.issuer, copy.problem) = (name.reported, serial.reported, issuer.reported, problem.reported)
        return copy
    }
}

extension AgentPB.ObserveResponse {
    package var sanitized: Self {
        var copy = self
        copy.wallClock = max(0, min(wallClock, 1 << 62))
        (copy.lastStep, copy.diskFree, copy.diskSize, copy.syncTime) = (
            lastStep.bounded, diskFree.bounded, diskSize.bounded, syncTime.bounded
        )
        (copy.host, copy.address, copy.recordProblem) = (host.reported, address.reported, recordProblem.reported)
        (copy.engine, copy.renewal, copy.auditDamage) = (engine.reported, renewal.reported, auditDamage.reported)
        (copy.activeRelease, copy.runningRelease) = (activeRelease.reported, runningRelease.reported)
        copy.bootId = bootId.reported
        copy.progress = progress?.sanitized
        copy.data?.reason = data?.reason.reported ?? ""
        if let unit {
            (copy.unit!.active, copy.unit!.sub, copy.unit!.lastError) = (unit.active.reported, unit.sub.reported, unit.lastError.reported)
            copy.unit?.failure = unit.failure.reported
        }
        if let elections {
            copy.elections?.secondsSinceProbe = elections.secondsSinceProbe.bounded
            copy.elections?.secondsSinceElection = elections.secondsSinceElection.bounded
        }
        if let file {
            (copy.file!.path, copy.file!.message, copy.file!.problem) = (file.path.reported, file.message.reported, file.problem.reported)
        }
        copy.laggingVoters = laggingVoters.map { .init(name: $0.name.reported, lag: $0.lag.bounded, seconds: $0.seconds.bounded) }
        copy.problems = problems.map { .init(name: $0.name.reported, verdict: $0.verdict, evidence: $0.evidence.reported) }
        copy.differences = differences.map {
            .init(
                kind: $0.kind, what: $0.what.reported, lines: $0.lines.map(\.reported),
                remedy: $0.remedy.isEmpty ? "" : Self.remedy($0.kind))
        }
        copy.unreachableAgents = unreachableAgents.map(\.reported)
        copy.unreachableClientPorts = unreachableClientPorts.map(\.reported)
        copy.unreachablePeerPorts = unreachablePeerPorts.map(\.reported)
        copy.targetRecords = Array(targetRecords.prefix(8))
        copy.localSettings = localSettings.map(\.reported)
        copy.accessOverrides = LocalOverride.accessFlags.filter(accessOverrides.contains)
        copy.certificates = certificates.map(\.sanitized)
        copy.intermediates = intermediates.map(\.sanitized)
        copy.agentCertificate = agentCertificate?.sanitized
        return copy
    }

    /// For a difference that `covey apply` cannot repair.
    private static func remedy(_ kind: AgentPB.HostDifference.Kind) -> String {
        kind == .certificate
            ? "issue a new certificate with the external CA, and install it on the host; the agent loads it automatically"
            : "correct it on the host, then run \(Remedy.apply)"
    }

    package var isRunning: Bool { (unit?.mainProcess ?? 0) > 0 }
    /// False also if it is unknown. Use `isProvenEmpty` before anything that relies on the absence of data.
    package var hasData: Bool { data?.state == .present }
    package var isProvenEmpty: Bool { data?.state == .absent && unit != nil && !isRunning }
}

extension AgentPB.SeenClients {
    package static let entriesMax = 500

    var sanitized: Self {
        let entries = entries.prefix(Self.entriesMax).map {
            AgentPB.SeenClient(
                serial: $0.serial.reported, name: $0.name.reported, address: $0.address.reported, notBefore: $0.notBefore.bounded,
                notAfter: $0.notAfter.bounded, age: $0.age.bounded, usesGateway: $0.usesGateway, isProbe: $0.isProbe)
        }
        return Self(knownSeconds: knownSeconds.bounded, entries: entries)
    }

    func withoutProbes(of serials: Set<String>) -> Self {
        Self(knownSeconds: knownSeconds, entries: entries.filter { !$0.isProbe || !serials.contains($0.serial) })
    }
}

extension AgentPB.DescribeResponse {
    package var sanitized: Self {
        var copy = self
        copy.wallClock = max(0, min(wallClock, 1 << 62))
        (copy.diskFree, copy.diskSize, copy.syncTime) = (diskFree.bounded, diskSize.bounded, syncTime.bounded)
        (copy.version, copy.engineVersion) = (version.reported, engineVersion.reported)
        return copy
    }
}
