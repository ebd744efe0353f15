// Parses the metrics that every agent publishes about its host: fsync latency, health findings and drift. It is for callers without a
// certificate that agents accept: `covey status` on a host, and agents that observe their cluster.

import Advice
import AgentProtocol
import Protobuf

package struct HostMetrics: Sendable, Equatable {
    /// The member's fsync latency in nanoseconds; nil if it writes too little to measure.
    package var syncTime: UInt64?
    package var findings: [HealthProblem] = []
    /// The number of ways in which the host differs from the inventory.
    package var differences = 0
    /// The file system with its member's data.
    package var disk: DiskCapacity?
    /// The remaining validity of the member's certificate that expires first, in seconds.
    package var certificate: Int64?

    package static let syncFamily = "covey_member_fsync_seconds"
    package static let problemFamily = "covey_member_problem"
    package static let differenceFamily = "covey_member_differences"
    package static let diskFreeFamily = "covey_member_disk_free_bytes"
    package static let diskSizeFamily = "covey_member_disk_size_bytes"
    package static let certificateFamily = "covey_certificate_seconds_left"

    package init(_ page: String, of cluster: String) {
        var (free, size) = (0.0, 0.0)
        for line in page.split(separator: "\n") where line.contains("cluster=\"\(cluster)\"") && !line.hasPrefix("#") {
            guard let value = line.split(separator: " ").last.flatMap({ Double($0) }), abs(value) < 1e18 else { continue }
            if line.hasPrefix(Self.diskFreeFamily + "{") { free = value }
            if line.hasPrefix(Self.diskSizeFamily + "{") { size = value }
            if line.hasPrefix(Self.certificateFamily + "{") { certificate = min(certificate ?? .max, Int64(value)) }
            guard value >= 0, value < 3e9 else { continue }
            if line.hasPrefix(Self.syncFamily + "{") { syncTime = UInt64(value * 1e9) }
            if line.hasPrefix(Self.differenceFamily + "{") { differences = Int(value) }
            if line.hasPrefix(Self.problemFamily + "{"), value > 0 {
                findings += HealthProblem.allCases.filter { line.contains("problem=\"\($0.rawValue)\"") }
            }
        }
        if size > 0, free >= 0 { disk = DiskCapacity(freeBytes: UInt64(free), sizeBytes: UInt64(size)) }
    }
}

extension ClusterReport.Observations {
    /// Adds the agents' public metrics, for callers that cannot call the agent API.
    package mutating func add(_ pages: [String: HostMetrics]) {
        for (host, page) in pages {
            if let time = page.syncTime { syncTimes[host] = time }
            if let disk = page.disk { disks[host] = disk }
            if let left = page.certificate { publishedCertificates[host] = left }
            for problem in page.findings { add(host, problem.verdict, problem.text) }
            if page.differences > 0 { differences[host] = ["differences from the inventory: \(page.differences)"] }
        }
    }

    private mutating func add(_ host: String, _ verdict: AgentPB.Check.Verdict, _ text: String) {
        switch verdict {
        case .fail: findings[host, default: []].append(text)
        case .warn: warnings[host, default: []].append(text)
        default: notes.append("\(host): \(text)")
        }
    }

    /// Adds what the host's agent observed.
    package mutating func add(_ host: String, _ seen: AgentPB.ObserveResponse, hasQuorum: Bool = true) {
        for one in seen.problems {
            var remedy = one.verdict == .pass ? nil : HealthProblem(rawValue: one.name)?.remedy(on: host)
            if remedy == .rebuild(host: host), !hasQuorum { remedy = nil }
            if let remedy { remedies[host, default: []].append(remedy) }
            add(host, one.verdict, one.evidence + (remedy.map { ": \($0.command(file: file))" } ?? ""))
        }
        if !seen.differences.isEmpty {
            differences[host] = seen.differences.map { $0.sentence + ($0.remedy.isEmpty ? "" : "; \($0.remedy)") }
        }
        if seen.diskSize > 0 { disks[host] = DiskCapacity(freeBytes: seen.diskFree, sizeBytes: seen.diskSize) }
        if !seen.localSettings.isEmpty { localSettings[host] = seen.localSettings }
    }
}
