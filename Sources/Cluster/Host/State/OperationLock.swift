// Decides who may change a cluster on this host: only the operation that has claimed it with the highest epoch so far. Steps of
// other operations and of lower epochs are refused from then on, even after a restart.
//
// The agent of another host may do little, and this host enforces it. The operation must match this host's own inventory file at
// every step, and that agent must have claimed the cluster itself. It may do nothing that removes a member or destroys data.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux
import Operations
import Planner
import Protobuf

package struct OperationLock: HostedClusterComponent {
    package let hosted: HostedCluster

    /// The inventory file on this host, if it is about this cluster.
    func localInventory() -> InventoryWatcher.Content? {
        guard let content = hostState.hostInventory?.content, content.inventory.name == cluster else { return nil }
        return content
    }

    func fileState() -> AgentPB.InventoryFileState? {
        guard let file = hostState.hostInventory else { return nil }
        var state = AgentPB.InventoryFileState(
            path: file.path, message: hostState.reconcileStatus.message, needsOperator: hostState.reconcileStatus.needsOperator,
            isCoordinating: hostState.reconcileStatus.isCoordinating, isSettled: hostState.reconcileStatus.isSettled)
        switch file.state {
        case .none: return nil
        case .broken(let lines): state.problem = lines.joined(separator: "; ")
        case .good(let content):
            if content.inventory.name == cluster {
                state.digest = content.digest
                state.generation = content.generation
            } else {
                state.problem = "the file is for cluster \(content.inventory.name)"
            }
        }
        return state
    }

    /// The inventory file that both hosts must have. It is read now, not when the operation began.
    private func requireMatchingInventory(_ caller: String, _ text: String) throws(GRPCStatus) -> InventoryWatcher.Content {
        _ = hostState.hostInventory?.reloadIfChanged()
        guard let content = localInventory() else {
            throw hostState.denied("this host has no usable inventory file for cluster \(cluster)")
        }
        let hosts = content.inventory.hosts
        guard hosts.contains(where: { ReconcileOperationNames.name($0.name) == caller }), hosts.contains(where: { $0.name == host.name })
        else {
            throw hostState.denied("the inventory file does not list both \(caller) and this host")
        }
        guard content.isSame(as: text) else { throw hostState.denied("this host's inventory file differs from the operation's inventory") }
        return content
    }

    /// For steps: checks that the operation is the caller's own, and still matches the file on this host.
    package func authorizeCoordinator(_ caller: String, _ header: AgentPB.StepHeader) throws(GRPCStatus) -> InventoryWatcher.Content {
        try checkFencingToken(header)
        let operation = try hosted.records.lastOperation()
        do throws(GRPCStatus) {
            guard let operation, operation.isOwnedByAgent, operation.owner == caller else {
                throw hostState.denied("\(caller) may not run steps of an operation that it does not own")
            }
            return try requireMatchingInventory(caller, operation.inventory)
        } catch {
            try hosted.audit.add(step: header.step, phase: "refused", error.message, operation)
            throw error
        }
    }

    func acquire(_ request: AgentPB.AcquireLockRequest, by caller: String) throws(GRPCStatus) -> AgentPB.AcquireLockResponse {
        if HostState.isOperator(caller) { return try acquire(request) }
        guard let wanted = request.operation, wanted.kind == ReconcileOperationNames.kind, wanted.owner == caller, wanted.arguments.isEmpty
        else { throw hostState.denied("\(caller) may lock a cluster only to reconcile it, and may not override safety checks") }
        _ = try requireMatchingInventory(caller, wanted.inventory)
        if let held = try hosted.records.lastOperation(), held.state == "open" {
            guard held.isOwnedByAgent else {
                return AgentPB.AcquireLockResponse(
                    epoch: held.epoch, heldBy: held,
                    refusal: "cluster is locked by operation \(held.id) (\(held.kind)) of \(held.owner)")
            }
            if request.takeOver && held.id != wanted.id && held.epoch < wanted.epoch {
                // This host was away when the agents started a new operation. The procedure looks before each step, so nothing is
                // lost.
                var ended = held
                ended.state = "failed"
                ended.outcome = "superseded by \(wanted.id)"
                try hosted.records.save(ended)
            }
        }
        return try acquire(request)
    }

    private func acquire(_ request: AgentPB.AcquireLockRequest) throws(GRPCStatus) -> AgentPB.AcquireLockResponse {
        let response = try decide(request)
        if !response.isGranted {
            try hosted.audit.add(step: "lock", phase: "refused", response.refusal, request.operation)
        }
        return response
    }

    private func decide(_ request: AgentPB.AcquireLockRequest) throws(GRPCStatus) -> AgentPB.AcquireLockResponse {
        guard var wanted = request.operation, !wanted.id.isEmpty, wanted.epoch > 0 else {
            throw GRPCStatus(.invalidArgument, "a lock request needs an operation ID and an epoch")
        }
        var held = try hosted.records.lastOperation()
        // The time of the last step here tells a caller who is refused whether somebody is at work.
        if let open = held, open.state == "open" { held?.changed = max(open.changed, try hosted.records.lastStep()) }
        var response = AgentPB.AcquireLockResponse(epoch: held?.epoch ?? 0)
        if let held, held.epoch >= wanted.epoch {
            response.refusal = "another operation has locked the cluster first (\(host.name) is at epoch \(held.epoch))"
            response.heldBy = held
            return response
        }
        if let held, held.state == "open", held.id != wanted.id || !request.takeOver {
            response.refusal = "cluster is locked by operation \(held.id) (\(held.kind)) of \(held.owner)"
            response.heldBy = held
            return response
        }
        let pauseFile = directories.records(cluster) + "/paused"
        if !["pause", "resume"].contains(wanted.kind), let reason = try perform({ try FileSystem.readIfExists(pauseFile) }) {
            response.refusal = "\(cluster) is paused: \(String(decoding: reason, as: UTF8.self))"
            return response
        }
        wanted.state = "open"
        wanted.changed = now
        try perform { () throws(SystemError) in try FileSystem.makeDirectories(directories.records(cluster)) }
        try hosted.audit.add(step: "lock", phase: "intent", wanted.kind, wanted)
        try hosted.records.save(wanted)
        try hosted.records.appendToJournal(
            .init(
                operation: wanted.id, epoch: wanted.epoch, step: "lock", phase: .done,
                // Waived gates are part of the record.
                evidence: ([wanted.kind] + SafetyCheckOverrides(recorded: wanted.arguments).arguments).joined(separator: " ")))
        response.isGranted = true
        response.epoch = wanted.epoch
        return response
    }

    func release(
        _ request: AgentPB.ReleaseLockRequest, _ header: AgentPB.StepHeader, by caller: String
    ) throws(GRPCStatus) -> AgentPB.StepResponse {
        try checkFencingToken(header)
        guard var operation = try hosted.records.lastOperation() else { return AgentPB.StepResponse() }
        guard HostState.isOperator(caller) || operation.isOwnedByAgent && operation.owner == caller else {
            throw hostState.denied("\(caller) may only end its own operations")
        }
        guard request.state == "done" || request.state == "aborted" || request.state == "failed" else {
            throw GRPCStatus(.invalidArgument, "the final state of an operation must be done, aborted or failed")
        }
        operation.state = request.state
        operation.outcome = request.outcome
        operation.isAborted = request.isAborted
        operation.changed = now
        try hosted.audit.add(step: "unlock", phase: "intent", request.state, operation)
        try hosted.records.save(operation)
        try hosted.records.appendToJournal(
            .init(
                operation: operation.id, epoch: operation.epoch, step: "unlock", phase: .done, evidence: request.state)
        )
        return AgentPB.StepResponse(isChanged: true, evidence: request.state)
    }

    /// Refuses a step whose operation does not hold the cluster.
    package func checkFencingToken(_ header: AgentPB.StepHeader) throws(GRPCStatus) {
        guard let operation = try hosted.records.lastOperation() else {
            throw GRPCStatus(.failedPrecondition, "no operation has locked cluster \(cluster) on \(host.name)")
        }
        guard header.epoch == operation.epoch, header.operation == operation.id else {
            throw GRPCStatus(
                .aborted,
                "epoch \(header.epoch) is no longer valid: operation \(operation.id) of \(operation.owner) has locked the "
                    + "cluster on \(host.name) with epoch \(operation.epoch)"
            )
        }
        guard operation.state == "open" else {
            throw GRPCStatus(.aborted, "operation \(operation.id) has ended: \(operation.state)")
        }
    }

    /// Like `checkFencingToken`, but also records a refusal.
    package func admit(_ header: AgentPB.StepHeader, _ name: String) throws(GRPCStatus) {
        do throws(GRPCStatus) { try checkFencingToken(header) } catch {
            try hosted.audit.add(step: name, phase: "refused", "\(header.operation): \(error.message)")
            throw error
        }
    }

    /// The inventory with which the operation began.
    package func operationInventory(_ header: AgentPB.StepHeader) throws(GRPCStatus) -> Inventory {
        let text = try hosted.records.lastOperation()?.inventory ?? ""
        do throws(InventoryFile.Failure) { return try InventoryFile.parse(Array(text.utf8), "inventory").inventory } catch {
            throw GRPCStatus(.failedPrecondition, "operation \(header.operation) has no inventory: \(error)")
        }
    }
}
