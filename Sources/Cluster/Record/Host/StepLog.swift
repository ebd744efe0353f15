// Writes steps, changes of the record and refusals to the audit log, each with its caller.

import AgentProtocol
import Console
import Crypto
import IO
import JSON
import Linux
import Operations
import Rules

/// The sender of a request, as authenticated by mutual TLS.
package struct Caller: Sendable, Equatable {
    package var principal: Principal
    /// Of its certificate.
    package var serial: String
    package var address: String

    package init(_ principal: Principal, serial: String, address: String) {
        self.principal = principal
        self.serial = serial
        self.address = address
    }
}

package struct StepRecord: Sendable, Equatable {
    package enum Phase: String, Sendable { case intent, done, failed }

    var operation: String
    var epoch: UInt64
    var step: String
    var phase: Phase
    var evidence = ""
}

package final class StepLog {
    /// The sender of the current request; nil while the agent acts on its own.
    package var caller: Caller?
    /// When the last step was recorded, in seconds since 1970; 0 if this process has recorded none.
    private(set) var lastStep: Int64 = 0
    private var auditLog: AuditLog?
    /// The last records, as of this record count.
    private var auditTail: (count: UInt64, records: [JSONValue])?
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    private func open() throws(AgentError) {
        // The state directory may have been deleted while the agent runs.
        if try !machine.exists(machine.paths.audit) { auditLog = nil }
        guard auditLog == nil else { return }
        auditLog = try machine.perform {
            try AuditLog(machine.paths.audit, of: .init(host: machine.name, cluster: machine.cluster), now: machine.now, on: machine.disk)
        }
    }

    private func append(_ members: [JSONValue.Member]) throws(AgentError) {
        try open()
        do throws(SystemError) { try auditLog?.append(members, at: machine.now) } catch {
            throw AgentError(.failed, "request refused: cannot write the audit log on \(machine.name): \(error)")
        }
    }

    /// `operation` defaults to the one in the cluster record.
    package func record(_ record: StepRecord, of operation: AgentPB.Operation? = nil) throws(AgentError) {
        try append(members(record, operation))
        lastStep = machine.now
    }

    package func began(_ header: AgentPB.StepHeader, _ name: String) throws(AgentError) {
        try record(.init(header, name, .intent, ""))
        machine.crashPoint(name + "/intent")
    }

    package func done(_ header: AgentPB.StepHeader, _ name: String, _ evidence: String) throws(AgentError) {
        machine.crashPoint(name + "/acted")
        try record(.init(header, name, .done, evidence))
        machine.emit(.stepDone(header, name, evidence: evidence))
    }

    /// Records the failure, and returns the error to throw.
    package func failed(_ header: AgentPB.StepHeader, _ name: String, _ error: AgentError) -> AgentError {
        machine.fileErrors.reporting { try record(.init(header, name, .failed, error.message)) }
        machine.emit(.stepFailed(header, name, reason: error.message))
        return error
    }

    /// Records what was refused, or what the agent did by itself.
    package func add(step: String, phase: String, _ result: String, _ operation: AgentPB.Operation? = nil)
        throws(AgentError)
    {
        try append(
            header(operation) + [
                .init("step", .string(step)), .init("phase", .string(phase)), .init("result", .string(result)),
            ])
    }

    private func members(_ record: StepRecord, _ given: AgentPB.Operation?) -> [JSONValue.Member] {
        let last = given ?? machine.knownRecord?.operation
        let operation = last?.id == record.operation ? last : nil
        var members = header(operation)
        if operation == nil { members.append(.init("op", .string(record.operation))) }
        members += [.init("epoch", .number(record.epoch)), .init("step", .string(record.step))]
        members += [.init("phase", .string(record.phase.rawValue)), .init("result", .string(record.evidence))]
        if let operation, record.step == "lock" {
            let overrides = operation.overrides
            members.append(.init("arguments", .array(operation.words.map { .string($0) })))
            if !overrides.checks.isEmpty {
                members.append(.init("overrides", .array(overrides.checks.sorted().map { .string($0) })))
                members.append(.init("reason", .string(overrides.reason)))
            }
        }
        return members
    }

    private func header(_ operation: AgentPB.Operation?) -> [JSONValue.Member] {
        var members: [JSONValue.Member] = [
            .init("who", .string(operation?.owner ?? caller?.principal.description ?? "agent:\(machine.name)")),
            .init("identity", .string(caller?.principal.description ?? "agent:\(machine.name)")),
            .init("from", .string(caller?.address ?? "")),
        ]
        guard let operation else { return members }
        members += [.init("op", .string(operation.id)), .init("kind", .string(operation.kind))]
        if !operation.plan.isEmpty { members.append(.init("plan", .string(operation.plan))) }
        return members
    }

    package func read(_ request: AgentPB.ReadAuditRequest) throws(AgentError) -> AgentPB.ReadAuditResponse {
        let directory = machine.paths.audit
        let segments = try machine.perform { try AuditLogReader(directory, on: machine.disk).segments() }
        var response = AgentPB.ReadAuditResponse(isEnd: true)
        if request.last > 0 {
            response.data = try machine.perform { try AuditLogReader(directory, on: machine.disk).last(Int(min(request.last, 1000))) }
            return response
        }
        guard let segment = segments.first(where: { $0 >= request.segment }) else { return response }
        let bytes = try machine.perform { try AuditLogReader(directory, on: machine.disk).read(segment) }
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
        // The next step reports a log that cannot be opened.
        guard machine.disk.mayExist(machine.paths.audit), (try? open()) != nil, let count = auditLog?.count else { return [] }
        if auditTail?.count != count {
            let lines = try? AuditLogReader(machine.paths.audit, on: machine.disk).last(StatusPageModel.auditMax)
            auditTail = (count, StatusPageModel.records(lines ?? []))
        }
        return auditTail?.records ?? []
    }

    /// For monitoring: the number of records, the hash of the last one, and any damage.
    func describe(_ seen: inout AgentPB.ObserveResponse) {
        // A log that was never written has nothing to report.
        guard machine.disk.mayExist(machine.paths.audit) else { return }
        machine.fileErrors.reporting { try open() }
        guard let log = auditLog else { return }
        seen.auditCount = log.count
        seen.auditHead = log.head
        seen.auditDamage = log.damage ?? ""
    }
}

extension StepRecord {
    fileprivate init(_ header: AgentPB.StepHeader, _ step: String, _ phase: Phase, _ evidence: String) {
        self.init(operation: header.operation, epoch: header.ballot?.epoch ?? 0, step: step, phase: phase, evidence: evidence)
    }
}
