// The list of all steps, roughly in the order in which a cluster needs them. Each names the call that serves it.

enum HostSteps {
    static let all: [any HostStep.Type] = [
        WriteLedger.self,
        // Certificates.
        MakeKeys.self, TakeCertificates.self, RevokeCertificates.self, MakeAuthorityKey.self, TakeAuthority.self,
        TrustAuthorities.self,
        // The program.
        OfferProgram.self, UploadProgram.self, InstallProgram.self, ActivateProgram.self, LeadBackToProgram.self,
        // The member.
        RenderFiles.self, ControlServer.self, SetDataAside.self,
        // Backups.
        BeginBackup.self, KeepSealedAuthorities.self,
        // Data of the next incarnation.
        ReceiveBackupStep.self, PutDataInPlaceStep.self, LeaveDataStep.self, StopAPIServerStep.self, StartAPIServerStep.self,
    ]
    static let long: [any LongHostStep.Type] = [ObtainCertificates.self, MakeDataStep.self, ChangeEngineOfData.self]
}
