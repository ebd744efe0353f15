// Runs single steps in one call, for tests of a host's behaviour. The caller is an operator unless the test names another one.

import GRPC
import Operations
import Protobuf

@testable import Agent
@testable import Host

extension HostState {
    @discardableResult func acquireLock(_ request: AgentPB.AcquireLockRequest) throws(GRPCStatus) -> AgentPB.AcquireLockResponse {
        try acquireLock(request, by: "operator")
    }

    @discardableResult func releaseLock(_ request: AgentPB.ReleaseLockRequest) throws(GRPCStatus) -> AgentPB.StepResponse {
        try releaseLock(request, by: "operator")
    }

    func writeLedger(_ request: AgentPB.WriteLedgerRequest, by caller: String = "operator") throws(GRPCStatus) -> AgentPB.StepResponse {
        try runStep(WriteLedgerStep.self, request, by: caller)
    }

    func requestCertificates(_ request: AgentPB.RequestCertificatesRequest) throws(GRPCStatus) -> AgentPB.RequestCertificatesResponse {
        try runStep(GenerateKeysStep.self, request, by: "operator")
    }

    func installCertificates(_ request: AgentPB.InstallCertificatesRequest) throws(GRPCStatus) -> AgentPB.StepResponse {
        try runStep(InstallCertificatesStep.self, request, by: "operator")
    }

    func render(_ request: AgentPB.RenderRequest, by caller: String = "operator") throws(GRPCStatus) -> AgentPB.StepResponse {
        try runStep(RenderFilesStep.self, request, by: caller)
    }

    func control(_ request: AgentPB.ControlRequest, by caller: String = "operator") throws(GRPCStatus) -> AgentPB.StepResponse {
        try runStep(ControlServerStep.self, request, by: caller)
    }

    func offerArtifact(_ request: AgentPB.PrepareUploadRequest) throws(GRPCStatus) -> AgentPB.PrepareUploadResponse {
        try runStep(PrepareUploadStep.self, request, by: "operator")
    }

    func uploadArtifact(_ request: AgentPB.UploadReleaseRequest) throws(GRPCStatus) -> AgentPB.UploadReleaseResponse {
        try runStep(UploadChunkStep.self, request, by: "operator")
    }

    func installRelease(_ request: AgentPB.InstallReleaseRequest, by caller: String = "operator") throws(GRPCStatus)
        -> AgentPB.InstallReleaseResponse
    {
        try runStep(InstallReleaseStep.self, request, by: caller)
    }

    func activateRelease(_ request: AgentPB.ActivateReleaseRequest, by caller: String = "operator") throws(GRPCStatus)
        -> AgentPB.StepResponse
    {
        try runStep(ActivateReleaseStep.self, request, by: caller)
    }

    func generateCAKey(_ request: AgentPB.GenerateCAKeyRequest) throws(GRPCStatus) -> AgentPB.SigningRequestFile {
        try runStep(GenerateCAKeyStep.self, request, by: "operator")
    }

    func installCA(_ request: AgentPB.InstallCARequest) throws(GRPCStatus) -> AgentPB.StepResponse {
        try runStep(InstallIntermediateCAStep.self, request, by: "operator")
    }

    /// Authorizes a step that has no authorization rules of its own.
    func mayStep(_ header: AgentPB.StepHeader?, by caller: String) throws(GRPCStatus) {
        _ = try authorize(ObtainCertificatesStep.self, AgentPB.ObtainCertificatesRequest(header: header), by: caller)
    }
}
