// Records a step: first the intention, before anything is done, then the result.

import GRPC
import Inventory
import Protobuf

package struct StepRecorder: HostedClusterComponent {
    let hosted: HostedCluster

    package func began(_ header: AgentPB.StepHeader, _ name: String) throws(GRPCStatus) {
        try hosted.records.appendToJournal(.init(operation: header.operation, epoch: header.epoch, step: name, phase: .intent))
        hostState.crashPoint(name + "/intent")
    }

    package func done(_ header: AgentPB.StepHeader, _ name: String, _ evidence: String) throws(GRPCStatus) {
        hostState.crashPoint(name + "/acted")
        try hosted.records.appendToJournal(
            .init(operation: header.operation, epoch: header.epoch, step: name, phase: .done, evidence: evidence))
        emit(.stepDone(header, name, evidence: evidence))
    }

    /// Records the failure and returns the error to throw.
    package func failed(_ header: AgentPB.StepHeader, _ name: String, _ error: GRPCStatus) throws(GRPCStatus) -> GRPCStatus {
        try hosted.records.appendToJournal(
            .init(operation: header.operation, epoch: header.epoch, step: name, phase: .failed, evidence: error.message))
        emit(.stepFailed(header, name, reason: error.message))
        return error
    }
}
