// Writes the audit log: a copy of every record of the step journal, with who asked and from where, and every refused request.

import Console
import Crypto
import GRPC
import Glibc
import Inventory
import JSON
import Linux
import Operations
import Planner
import Protobuf

/// The caller, as proved by mutual TLS.
package struct AuditCaller: Sendable, Equatable {
    /// `operator`, `agent:kv1`.
    package var name: String
    package var address: String

    package init(name: String, address: String) {
        self.name = name
        self.address = address
    }
}

package struct AuditRecorder: HostedClusterComponent {
    let hosted: HostedCluster

    /// Copies records that the journal has and the audit log lacks after a crash.
    func open() throws(GRPCStatus) {
        guard hosted.auditLog == nil else { return }
        let log = try perform { () throws(PKIError) in
            try AuditLog(directories.audit(cluster), of: .init(host: host.name, cluster: cluster), now: now)
        }
        let missing = try perform { try StepJournal.records(directories.journal(cluster), after: log.journal) }
        hosted.auditLog = log
        for (number, json) in missing {
            let record = StepJournal.Record(
                operation: json["op"]?.string ?? "", epoch: json["epoch"]?.uint64 ?? 0, step: json["step"]?.string ?? "",
                phase: json["phase"]?.string.flatMap { StepJournal.Record.Phase(rawValue: $0) } ?? .done,
                evidence: json["evidence"]?.string ?? "")
            let late = JSONValue.Member("late", .number(json["time"]?.int64 ?? 0))
            try append(members(record, caller: nil) + [late], journal: number)
        }
    }

    private func append(_ members: [JSONValue.Member], journal: Int64? = nil) throws(GRPCStatus) {
        do throws(SystemError) { try hosted.auditLog?.append(members, at: now, journal: journal) } catch {
            throw GRPCStatus(.unavailable, "request refused: cannot write the audit log on \(host.name): \(error)")
        }
    }

    /// Copies one record of the journal, which is already on the disk.
    func copy(_ record: StepJournal.Record, journal number: Int64) throws(GRPCStatus) {
        try append(members(record, caller: hostState.caller), journal: number)
    }

    /// Records what was refused, or what the agent did by itself.
    package func add(step: String, phase: String, _ result: String, _ operation: AgentPB.Operation? = nil)
        throws(GRPCStatus)
    {
        // Nothing is recorded for a cluster that was never claimed here.
        guard try hostState.exists(directories.records(cluster)) else { return }
        try open()
        try append(
            header(operation, hostState.caller) + [
                .init("step", .string(step)), .init("phase", .string(phase)), .init("result", .string(result)),
            ])
    }

    private func members(_ record: StepJournal.Record, caller: AuditCaller?) -> [JSONValue.Member] {
        let last = hostState.lastOperation(cluster)
        let operation = last?.id == record.operation ? last : nil
        var members = header(operation, caller)
        if operation == nil { members.append(.init("op", .string(record.operation))) }
        members += [.init("epoch", .number(record.epoch)), .init("step", .string(record.step))]
        members += [.init("phase", .string(record.phase.rawValue)), .init("result", .string(record.evidence))]
        if let operation, record.step == "lock" {
            let overrides = SafetyCheckOverrides(recorded: operation.arguments)
            members.append(.init("arguments", .array(operation.arguments.map { .string($0) })))
            members.append(.init("inventory", .string(InventoryHash.of(operation.inventory))))
            if !overrides.checks.isEmpty {
                members.append(.init("overrides", .array(overrides.checks.sorted().map { .string($0) })))
                members.append(.init("reason", .string(overrides.reason)))
            }
        }
        return members
    }

    private func header(_ operation: AgentPB.Operation?, _ caller: AuditCaller?) -> [JSONValue.Member] {
        var members: [JSONValue.Member] = [
            .init("who", .string(operation?.owner ?? caller?.name ?? "agent:\(host.name)")),
            .init("identity", .string(caller?.name ?? "agent:\(host.name)")), .init("from", .string(caller?.address ?? "")),
        ]
        guard let operation else { return members }
        members += [.init("op", .string(operation.id)), .init("kind", .string(operation.kind))]
        if !operation.plan.isEmpty { members.append(.init("plan", .string(operation.plan))) }
        return members
    }

    package func read(_ request: AgentPB.ReadAuditRequest) throws(GRPCStatus) -> AgentPB.ReadAuditResponse {
        let directory = directories.audit(cluster)
        let segments = try perform { try AuditLogReader.segments(directory) }
        var response = AgentPB.ReadAuditResponse(isEnd: true)
        if request.last > 0 {
            response.data = try perform { () throws(PKIError) in try AuditLogReader.last(directory, Int(min(request.last, 1000))) }
            return response
        }
        guard let segment = segments.first(where: { $0 >= request.segment }) else { return response }
        let bytes = try perform { () throws(PKIError) in try AuditLogReader.read(directory, segment) }
        let start = segment == request.segment ? min(Int(clamping: request.offset), bytes.count) : 0
        let end = min(bytes.count, start + AuditLogReader.bytesMax)
        response.segment = segment
        response.data = Array(bytes[start..<end])
        let next = segments.first { $0 > segment }
        response.nextSegment = end < bytes.count ? segment : next ?? segment
        response.nextOffset = end < bytes.count ? UInt64(end) : 0
        response.isEnd = end == bytes.count && next == nil
        return response
    }

    /// The last records, oldest first, for visitors of the host's status page. They are read again when there are new ones.
    package func recentRecords() -> [JSONValue] {
        // A log that was never written has no end. The next step reports one that cannot be opened.
        guard FileSystem.mayExist(directories.audit(cluster)), (try? open()) != nil, let count = hosted.auditLog?.count else { return [] }
        if hosted.auditTail?.count != count {
            let lines = try? AuditLogReader.last(directories.audit(cluster), StatusPageModel.auditMax)
            hosted.auditTail = (count, StatusPageModel.records(lines ?? []))
        }
        return hosted.auditTail?.records ?? []
    }

    /// For monitoring: the number of records, the hash of the last one, and any damage.
    func describe(_ seen: inout AgentPB.ObserveResponse) {
        // A log that was never written has nothing to report.
        guard FileSystem.mayExist(directories.audit(cluster)) else { return }
        hostState.fileErrors.reporting { try open() }
        guard let log = hosted.auditLog else { return }
        seen.auditCount = log.count
        seen.auditHead = log.head
        seen.auditDamage = log.damage ?? ""
    }
}
