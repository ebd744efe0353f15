// Orders single steps in one call, for tests of what a host does. The caller is an operator unless the test names another one.

import GRPC
import Operations
import Protobuf

@testable import Agent
@testable import Host

extension HostKeeper {
    @discardableResult func claim(_ request: AgentPB.ClaimRequest) throws(GRPCStatus) -> AgentPB.ClaimResponse {
        try claim(request, by: "operator")
    }

    @discardableResult func release(_ request: AgentPB.ReleaseRequest) throws(GRPCStatus) -> AgentPB.StepResponse {
        try release(request, by: "operator")
    }

    func writeLedger(_ request: AgentPB.WriteLedgerRequest, by caller: String = "operator") throws(GRPCStatus) -> AgentPB.StepResponse {
        try carryOut(WriteLedger.self, request, by: caller)
    }

    func requestCertificates(_ request: AgentPB.RequestCertificatesRequest) throws(GRPCStatus) -> AgentPB.RequestCertificatesResponse {
        try carryOut(MakeKeys.self, request, by: "operator")
    }

    func installCertificates(_ request: AgentPB.InstallCertificatesRequest) throws(GRPCStatus) -> AgentPB.StepResponse {
        try carryOut(TakeCertificates.self, request, by: "operator")
    }

    func render(_ request: AgentPB.RenderRequest, by caller: String = "operator") throws(GRPCStatus) -> AgentPB.StepResponse {
        try carryOut(RenderFiles.self, request, by: caller)
    }

    func control(_ request: AgentPB.ControlRequest, by caller: String = "operator") throws(GRPCStatus) -> AgentPB.StepResponse {
        try carryOut(ControlServer.self, request, by: caller)
    }

    func offerArtifact(_ request: AgentPB.OfferArtifactRequest) throws(GRPCStatus) -> AgentPB.OfferArtifactResponse {
        try carryOut(OfferProgram.self, request, by: "operator")
    }

    func uploadArtifact(_ request: AgentPB.UploadArtifactRequest) throws(GRPCStatus) -> AgentPB.UploadArtifactResponse {
        try carryOut(UploadProgram.self, request, by: "operator")
    }

    func installSlot(_ request: AgentPB.InstallSlotRequest, by caller: String = "operator") throws(GRPCStatus)
        -> AgentPB.InstallSlotResponse
    {
        try carryOut(InstallProgram.self, request, by: caller)
    }

    func activateSlot(_ request: AgentPB.ActivateSlotRequest, by caller: String = "operator") throws(GRPCStatus) -> AgentPB.StepResponse {
        try carryOut(ActivateProgram.self, request, by: caller)
    }

    func requestAuthority(_ request: AgentPB.AuthorityRequest) throws(GRPCStatus) -> AgentPB.SigningRequestFile {
        try carryOut(MakeAuthorityKey.self, request, by: "operator")
    }

    func installAuthority(_ request: AgentPB.InstallAuthorityRequest) throws(GRPCStatus) -> AgentPB.StepResponse {
        try carryOut(TakeAuthority.self, request, by: "operator")
    }

    /// By a step that says nothing itself about who may have it done.
    func mayStep(_ header: AgentPB.StepHeader?, by caller: String) throws(GRPCStatus) {
        _ = try authorise(ObtainCertificates.self, AgentPB.ObtainCertificatesRequest(header: header), by: caller)
    }
}
